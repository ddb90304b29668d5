package node

import (
	"fmt"

	"authd/internal/buildinfo"
	"authd/internal/cmdenv"
)

// VersionCmd implements "authd version", which prints the build information.
type VersionCmd struct{}

func (VersionCmd) Help() string { return "    authd version\n" }

// Run prints the version.
func (VersionCmd) Run(env *cmdenv.Env) error {
	_, err := fmt.Fprintln(env.Stdout, "authd", buildinfo.String())
	return err
}
