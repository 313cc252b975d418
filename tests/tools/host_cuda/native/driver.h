// What the fallback kernel needs from the driver.
#pragma once

#include <ATen/core/Generator.h>
#include <c10/core/Allocator.h>

namespace host_cuda {

// Returns the GPU that this thread has selected.
c10::Device current_gpu();

// Notes that this process uses a GPU. Throws if there is no such GPU, or if a parent has used one before the fork.
void use_gpu(c10::DeviceIndex gpu);

// Returns the random generator of a GPU. A negative number stands for the current GPU.
const at::Generator& generator_of(c10::DeviceIndex gpu);

// Returns the allocator of host memory that is labelled with the current GPU.
c10::Allocator* gpu_allocator();

}  // namespace host_cuda
