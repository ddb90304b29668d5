//go:build amd64 || arm64

package zone

// prefetch starts loading the cache lines of the given number of bytes at from, and does not wait
// for them. Ordinary loads cannot do this, because the CPU stalls once a few of them are
// outstanding. The address need not be valid.
//
//go:noescape
func prefetch(from *byte, octets int)
