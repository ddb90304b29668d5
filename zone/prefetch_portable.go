//go:build !amd64 && !arm64

package zone

// prefetch does nothing on architectures without an assembly implementation. Prefetching only
// affects speed.
func prefetch(*byte, int) {}
