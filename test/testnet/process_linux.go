package testnet

import (
	"os"
	"syscall"
	"testing"
)

// EndWithParent returns the attributes of a process that gets signal when the test process ends.
func EndWithParent(signal syscall.Signal) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Pdeathsig: signal}
}

// namespaceAttr returns the attributes of the first process of a lab.
func namespaceAttr(testing.TB) *syscall.SysProcAttr {
	a := EndWithParent(syscall.SIGKILL)
	a.Cloneflags = syscall.CLONE_NEWNET | syscall.CLONE_NEWPID
	if os.Getuid() != 0 {
		a.Cloneflags |= syscall.CLONE_NEWUSER
		a.UidMappings = []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}}
		a.GidMappings = []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}}
	}
	return a
}
