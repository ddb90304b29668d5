//go:build !linux

package testnet

import (
	"syscall"
	"testing"
)

// EndWithParent returns nil, because only Linux can signal a process when its parent ends.
func EndWithParent(signal syscall.Signal) *syscall.SysProcAttr { return nil }

func namespaceAttr(t testing.TB) *syscall.SysProcAttr {
	SkipOrFail(t, "a lab needs Linux")
	return nil
}
