package node

import (
	"fmt"

	"authd/internal/buildinfo"
	"authd/internal/cmdenv"
)

// Version prints what the build recorded.
type Version struct{}

func (Version) Help() string { return "    authd version\n" }

func (Version) Run(a *cmdenv.Env) error {
	_, err := fmt.Fprintln(a.Stdout, "authd", buildinfo.String())
	return err
}
