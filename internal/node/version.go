package node

import (
	"fmt"

	"authd/internal/buildinfo"
	"authd/internal/cmdenv"
)

// Version prints what the build recorded.
type VersionCmd struct{}

func (VersionCmd) Help() string { return "    authd version\n" }

func (VersionCmd) Run(env *cmdenv.Env) error {
	_, err := fmt.Fprintln(env.Stdout, "authd", buildinfo.String())
	return err
}
