// The devices of type `cuda`: their selection, memory and generators, and the hooks by which torch finds them.
#include "driver.h"

#include <ATen/CPUGeneratorImpl.h>
#include <ATen/detail/CUDAHooksInterface.h>
#include <c10/core/CPUAllocator.h>
#include <c10/core/impl/DeviceGuardImplInterface.h>
#include <torch/csrc/distributed/c10d/reducer_timer.hpp>
#include <unistd.h>

#include <array>
#include <atomic>
#include <cstdlib>
#include <map>
#include <mutex>

namespace host_cuda {
namespace {

using c10::Device;
using c10::DeviceIndex;
using c10::Stream;

constexpr int kMaxGpus = 8;
constexpr size_t kAlignmentBytes = 64;

int num_gpus = 0;
thread_local DeviceIndex selected_gpu = 0;
std::atomic<pid_t> first_user = 0;  // the process that first used a GPU
std::array<std::atomic<bool>, kMaxGpus> contexts;  // whether each GPU has been used

// The ranges of host memory that count as page-locked.
class PinnedRanges {
 public:
  void add(const void* start, size_t num_bytes) {
    std::lock_guard lock(mutex_);
    sizes_[address(start)] = num_bytes;
  }

  void remove(const void* start) {
    std::lock_guard lock(mutex_);
    sizes_.erase(address(start));
  }

  bool contains(const void* pointer) {
    std::lock_guard lock(mutex_);
    auto next = sizes_.upper_bound(address(pointer));
    if (next == sizes_.begin()) {
      return false;
    }
    auto [start, num_bytes] = *std::prev(next);
    return address(pointer) < start + num_bytes;
  }

 private:
  static uintptr_t address(const void* pointer) { return reinterpret_cast<uintptr_t>(pointer); }

  std::mutex mutex_;
  std::map<uintptr_t, size_t> sizes_;
};

// It is never destroyed, since tensors may be freed after the static objects of this library.
PinnedRanges& pinned_ranges = *new PinnedRanges;

struct GpuAllocator : c10::Allocator {
  c10::DataPtr allocate(size_t num_bytes) override {
    use_gpu(selected_gpu);
    c10::DataPtr memory = c10::GetCPUAllocator()->allocate(num_bytes);
    memory.unsafe_set_device(current_gpu());
    return memory;
  }

  void copy_data(void* target, const void* source, size_t num_bytes) const override {
    default_copy_data(target, source, num_bytes);
  }
};

struct PinnedAllocator : c10::Allocator {
  c10::DataPtr allocate(size_t num_bytes) override {
    size_t num_blocks = num_bytes / kAlignmentBytes + 1;
    void* memory = std::aligned_alloc(kAlignmentBytes, num_blocks * kAlignmentBytes);
    TORCH_CHECK(memory, "CUDA error: out of memory");
    pinned_ranges.add(memory, num_bytes);
    return {memory, memory, &release, c10::kCPU};
  }

  void copy_data(void* target, const void* source, size_t num_bytes) const override {
    default_copy_data(target, source, num_bytes);
  }

  static void release(void* memory) {
    pinned_ranges.remove(memory);
    std::free(memory);
  }
};

GpuAllocator gpu_memory;
PinnedAllocator pinned_memory;
REGISTER_ALLOCATOR(c10::kCUDA, &gpu_memory)

// Selects the GPU of a thread. Each GPU has one stream, and events have always happened.
struct DeviceGuard : c10::impl::NoOpDeviceGuardImpl<c10::kCUDA> {
  DeviceIndex deviceCount() const noexcept override { return num_gpus; }
  Device getDevice() const override { return current_gpu(); }
  void setDevice(Device device) const override { uncheckedSetDevice(device); }

  void uncheckedSetDevice(Device device) const noexcept override {
    if (device.has_index()) {
      selected_gpu = device.index();
    }
  }

  Device exchangeDevice(Device device) const override {
    Device previous = current_gpu();
    setDevice(device);
    return previous;
  }

  Stream getStream(Device device) const noexcept override {
    return Stream(Stream::DEFAULT, device.has_index() ? device : current_gpu());
  }

  Stream getDefaultStream(Device device) const override { return getStream(device); }
  Stream getNewStream(Device device, int) const override { return getStream(device); }
  Stream getStreamFromGlobalPool(Device device, bool) const override { return getStream(device); }
  Stream exchangeStream(Stream stream) const noexcept override { return stream; }

  void record(void**, const Stream&, DeviceIndex, c10::EventFlag) const override {}
  void block(void*, const Stream&) const override {}
  bool queryEvent(void*) const override { return true; }
  void synchronizeEvent(void*) const override {}
  void synchronizeDevice(DeviceIndex) const override {}
};

C10_REGISTER_GUARD_IMPL(CUDA, DeviceGuard);

}  // namespace

Device current_gpu() { return Device(c10::kCUDA, selected_gpu); }

void use_gpu(DeviceIndex gpu) {
  TORCH_CHECK(gpu < num_gpus, "CUDA error: invalid device ordinal");
  TORCH_CHECK(first_user == 0 || first_user == getpid(), "CUDA error: initialization error");
  first_user = getpid();
  contexts[gpu] = true;
}

const at::Generator& generator_of(DeviceIndex gpu) {
  static const auto generators = [] {
    std::array<at::Generator, kMaxGpus> created;
    for (at::Generator& generator : created) {
      generator = at::detail::createCPUGenerator();
    }
    return created;
  }();
  return generators.at(gpu < 0 ? selected_gpu : gpu);
}

c10::Allocator* gpu_allocator() { return &gpu_memory; }

// The interface of bindings.py.
extern "C" {
void set_device_count(int count) { num_gpus = std::min(count, kMaxGpus); }
int current_device() { return selected_gpu; }
void set_device(int gpu) { selected_gpu = gpu; }
bool has_context(int gpu) { return gpu >= 0 && gpu < num_gpus && contexts[gpu]; }
const void* default_generator(int gpu) { return &generator_of(gpu); }
void pin(const void* start, size_t num_bytes) { pinned_ranges.add(start, num_bytes); }
void unpin(const void* start) { pinned_ranges.remove(start); }
}

}  // namespace host_cuda

// torch looks the hooks up by the name of their class, and its macro works only in this namespace.
namespace at {

struct CUDAHooks : CUDAHooksInterface {
  explicit CUDAHooks(CUDAHooksArgs) {}
  void init() const override {}

  bool isBuilt() const override { return true; }
  bool isAvailable() const override { return host_cuda::num_gpus > 0; }
  bool hasCUDA() const override { return isAvailable(); }
  DeviceIndex deviceCount() const override { return host_cuda::num_gpus; }
  int getNumGPUs() const override { return deviceCount(); }
  long versionCuDNN() const override { return 0; }  // attention asks for both, even without cuDNN
  long versionRuntimeCuDNN() const override { return 0; }

  DeviceIndex getCurrentDevice() const override { return host_cuda::selected_gpu; }
  DeviceIndex current_device() const override { return getCurrentDevice(); }
  Device getDeviceFromPtr(void*) const override { return host_cuda::current_gpu(); }
  bool hasPrimaryContext(DeviceIndex gpu) const override { return host_cuda::has_context(gpu); }
  const Generator& getDefaultGenerator(DeviceIndex gpu) const override { return host_cuda::generator_of(gpu); }

  Allocator* getCUDADeviceAllocator() const override { return host_cuda::gpu_allocator(); }
  Allocator* getPinnedMemoryAllocator() const override { return &host_cuda::pinned_memory; }
  bool isPinnedPtr(const void* pointer) const override { return host_cuda::pinned_ranges.contains(pointer); }
};

C10_REGISTER_CLASS_WITH_PRIORITY(CUDAHooksRegistry, CUDAHooks, c10::REGISTRY_PREFERRED, CUDAHooks)

}  // namespace at

namespace c10d {

// Replaces the timer of DDP, which records events of the real driver.
struct HostTimer : Timer {
  explicit HostTimer(c10::Device) {}
  std::optional<int64_t> measureDifference(Event, Event) override { return std::nullopt; }
};

C10_REGISTER_TYPED_CLASS_WITH_PRIORITY(TimerRegistry, c10::kCUDA, c10::REGISTRY_PREFERRED, HostTimer)

}  // namespace c10d
