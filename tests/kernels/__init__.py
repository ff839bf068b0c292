"""The broker on other kernels and on more CPUs, in qemu: ./test --full kernels."""
