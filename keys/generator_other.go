//go:build !linux

package keys

import (
	"os"
	"os/exec"
)

// On other systems, a child keeps the priority of its parent.

func setIdlePriority() error { return nil }

func shrinkPipe(*os.File) error { return nil }

func setOwnProcessGroup(*exec.Cmd) {}
