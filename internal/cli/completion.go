package cli

import (
	"github.com/alecthomas/kong"
	kongcompletion "github.com/jotaen/kong-completion"

	"authd/internal/cmdenv"
)

// completionCmd implements "authd completion".
type completionCmd struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"Shell for which to print the script: bash, zsh or fish."`
}

func (completionCmd) Help() string {
	return `The script makes the Tab key complete commands, flags and their fixed values. To load it in every
session, add the line for your shell to ~/.bashrc, ~/.zshrc (after compinit) or
~/.config/fish/config.fish:

    source <(authd completion bash)
    source <(authd completion zsh)
    authd completion fish | source
`
}

func (c *completionCmd) Run(parsed *kong.Context) error {
	parsed.Stdout = cmdenv.Unwrapped(parsed.Stdout)
	script := kongcompletion.Completion{Shell: c.Shell, Code: true}
	return script.Run(parsed)
}
