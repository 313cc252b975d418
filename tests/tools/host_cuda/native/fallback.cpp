// The kernel of all CUDA operators. It checks the devices of the arguments as CUDA does, calls the CPU's kernel
// on host tensors that share their memory, and labels the results with the GPU.
#include <ATen/core/dispatch/Dispatcher.h>
#include <c10/core/CPUAllocator.h>
#include <torch/library.h>

#include <set>

#include "driver.h"

namespace host_cuda {
namespace {

using at::Tensor;
using c10::Device;
using c10::DispatchKey;
using c10::IValue;
using c10::Storage;

// See `operator_rules` in build.py. The sets are never destroyed, since kernels may run during the exit.
std::set<std::string>& cpu_only_operators = *new std::set<std::string>;
std::set<std::string>& strict_operators = *new std::set<std::string>;

// Returns a pointer to the memory of a storage, labelled with another device. It keeps the storage alive.
c10::DataPtr borrow(const Storage& storage, Device device) {
  auto release = [](void* owner) { delete static_cast<Storage*>(owner); };
  return {storage.mutable_data(), new Storage(storage), release, device};
}

void copy_layout(const Tensor& source, const Tensor& target) {
  target.unsafeGetTensorImpl()->set_sizes_and_strides(source.sizes(), source.strides(), source.storage_offset());
}

bool have_same_layout(const Tensor& a, const Tensor& b) {
  return a.sizes() == b.sizes() && a.strides() == b.strides() && a.storage_offset() == b.storage_offset();
}

// Returns a tensor of a backend that views a storage in the same way as the original.
Tensor view_like(const Tensor& original, Storage storage, DispatchKey backend) {
  Tensor view = at::detail::make_tensor<c10::TensorImpl>(
      std::move(storage), c10::DispatchKeySet(backend), original.dtype());
  copy_layout(original, view);
  view._set_conj(original.is_conj());
  view._set_neg(original.is_neg());
  return view;
}

// Applies a function to a tensor, or to all tensors in a list. Other values stay as they are.
IValue map_tensors(const IValue& value, const std::function<Tensor(const Tensor&)>& function) {
  if (value.isTensor() && value.toTensor().defined()) {
    return function(value.toTensor());
  }
  if (!value.isList()) {
    return value;
  }
  c10::impl::GenericList mapped(value.toList().elementType());
  for (const IValue& element : value.toListRef()) {
    mapped.push_back(map_tensors(element, function));
  }
  return mapped;
}

// The pairs of GPU and host objects that share memory during one call. Each object has a single alias, so that
// the kernel notices overlapping arguments, and an in-place operator returns the tensor that it was given.
class Aliases {
 public:
  explicit Aliases(Device gpu) : gpu_(gpu) {}

  IValue to_host(const IValue& argument) {
    if (argument.isDevice() && argument.toDevice().is_cuda()) {
      return Device(c10::kCPU);
    }
    if (argument.isStorage() && argument.toStorage().device().is_cuda()) {
      return host_storage(argument.toStorage());
    }
    return map_tensors(argument, [this](const Tensor& tensor) { return host_tensor(tensor); });
  }

  IValue to_gpu(const IValue& result) {
    return map_tensors(result, [this](const Tensor& tensor) { return gpu_tensor(tensor); });
  }

  // Passes on what the kernel has done to its arguments, as `resize_`, `set_` and `out=` do.
  void update_arguments() {
    for (auto& [gpu, host] : storages_) {
      if (gpu.data() != host.data()) {
        gpu.set_data_ptr_noswap(borrow(host, gpu.device()));
        gpu.set_nbytes(host.nbytes());
      }
    }
    for (auto& [gpu, host] : tensors_) {
      Storage storage = gpu_storage(host.storage());
      if (!storage.is_alias_of(gpu.storage())) {
        gpu.unsafeGetTensorImpl()->set_storage_keep_dtype(storage);
      }
      if (!have_same_layout(gpu, host)) {
        copy_layout(host, gpu);
      }
    }
  }

 private:
  Storage host_storage(const Storage& storage) {
    for (auto& [gpu, host] : storages_) {
      if (gpu.is_alias_of(storage)) {
        return host;
      }
    }
    Storage alias(Storage::use_byte_size_t(), storage.nbytes(), borrow(storage, c10::kCPU),
                  c10::GetCPUAllocator(), storage.resizable());
    storages_.emplace_back(storage, alias);
    return alias;
  }

  Storage gpu_storage(const Storage& storage) {
    for (auto& [gpu, host] : storages_) {
      if (host.is_alias_of(storage)) {
        return gpu;
      }
    }
    Storage alias(Storage::use_byte_size_t(), storage.nbytes(), borrow(storage, gpu_), gpu_allocator(),
                  /*resizable=*/true);
    storages_.emplace_back(alias, storage);
    return alias;
  }

  Tensor host_tensor(const Tensor& tensor) {
    if (!tensor.is_cuda()) {
      return tensor;
    }
    for (auto& [gpu, host] : tensors_) {
      if (gpu.is_same(tensor)) {
        return host;
      }
    }
    Tensor alias = view_like(tensor, host_storage(tensor.storage()), DispatchKey::CPU);
    tensors_.emplace_back(tensor, alias);
    return alias;
  }

  Tensor gpu_tensor(const Tensor& tensor) {
    for (auto& [gpu, host] : tensors_) {
      if (host.is_same(tensor)) {
        return gpu;
      }
    }
    return view_like(tensor, gpu_storage(tensor.storage()), DispatchKey::CUDA);
  }

  Device gpu_;
  std::vector<std::pair<Storage, Storage>> storages_;
  std::vector<std::pair<Tensor, Tensor>> tensors_;
};

// Returns the GPU of a call: the one that an argument names, else that of the first tensor on a GPU.
Device gpu_of(c10::ArrayRef<IValue> arguments) {
  std::optional<Device> first;
  for (const IValue& argument : arguments) {
    if (argument.isDevice() && argument.toDevice().is_cuda()) {
      return argument.toDevice().has_index() ? argument.toDevice() : current_gpu();
    }
    map_tensors(argument, [&](const Tensor& tensor) {
      if (tensor.is_cuda() && !first) {
        first = tensor.device();
      }
      return tensor;
    });
  }
  return first.value_or(current_gpu());
}

// Throws unless all tensors are on the GPU. Lists of indices may be on the host, and so may a tensor without
// dimensions, if the operator is not strict and only reads it.
void check_devices(const c10::FunctionSchema& schema, c10::ArrayRef<IValue> arguments, Device gpu) {
  std::string name = c10::toString(schema.operator_name());
  for (size_t i = 0; i < arguments.size(); i++) {
    const c10::Argument& declared = schema.arguments()[i];
    bool is_written = declared.alias_info() && declared.alias_info()->isWrite();
    bool takes_host_scalar = !is_written && !strict_operators.contains(name);
    bool takes_host_tensors = declared.name() == "indices" && arguments[i].isList();
    map_tensors(arguments[i], [&](const Tensor& tensor) {
      bool may_be_on_host = takes_host_tensors || (takes_host_scalar && tensor.dim() == 0);
      TORCH_CHECK(tensor.device() == gpu || (tensor.is_cpu() && may_be_on_host),
                  "Expected all tensors to be on the same device, but found at least two devices, ", gpu,
                  " and ", tensor.device(), "! (", name, ")");
      return tensor;
    });
  }
}

void compute_on_host(const c10::OperatorHandle& op, torch::jit::Stack* stack) {
  const c10::FunctionSchema& schema = op.schema();
  std::string name = c10::toString(schema.operator_name());
  TORCH_CHECK_NOT_IMPLEMENTED(!cpu_only_operators.contains(name), "Could not run '", name,
                              "' with arguments from the 'CUDA' backend");
  std::vector<IValue> arguments = torch::jit::pop(*stack, schema.arguments().size());
  Device gpu = gpu_of(arguments);
  use_gpu(gpu.index());
  bool is_copy = name == "aten::copy_";  // the one operator that connects devices
  if (!is_copy) {
    check_devices(schema, arguments, gpu);
  }

  Aliases aliases(gpu);
  torch::jit::Stack host_stack;
  for (size_t i = 0; i < arguments.size(); i++) {
    if (schema.arguments()[i].name() == "generator") {
      TORCH_CHECK(arguments[i].isNone(), "Expected a 'cuda' device type for generator but found 'cpu'");
      host_stack.emplace_back(generator_of(gpu.index()));
    } else {
      host_stack.push_back(aliases.to_host(arguments[i]));
    }
  }
  {
    // Autograd and autocast have seen this call already, and must not see those that the CPU's kernel makes.
    c10::impl::ExcludeDispatchKeyGuard guard(c10::autograd_dispatch_keyset_with_ADInplaceOrView |
                                             c10::autocast_dispatch_keyset);
    op.redispatchBoxed(c10::DispatchKeySet(DispatchKey::CPU), &host_stack);
  }
  aliases.update_arguments();

  for (const IValue& result : host_stack) {
    stack->push_back(is_copy ? arguments[0] : aliases.to_gpu(result));
  }
}

torch::CppFunction kernel() { return torch::CppFunction::makeFromBoxedFunction<&compute_on_host>(); }

TORCH_LIBRARY_IMPL(_, CUDA, library) { library.fallback(kernel()); }

}  // namespace

// The interface of operators.py.
extern "C" {
void mark_cpu_only(const char* name) { cpu_only_operators.insert(name); }
void mark_strict(const char* name) { strict_operators.insert(name); }

// Gives an operator this kernel although it has another one.
void route_to_host(const char* space, const char* name) {
  // The library is never destroyed, since that would remove the kernel.
  auto* library = new torch::Library(torch::Library::IMPL, space, DispatchKey::CUDA, __FILE__, __LINE__);
  library->impl(name, kernel());
}
}

}  // namespace host_cuda
