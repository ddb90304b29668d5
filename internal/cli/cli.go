package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
	kongcompletion "github.com/jotaen/kong-completion"

	"authd/internal/cmdenv"
	"authd/internal/dev"
	"authd/internal/node"
)

// rootCmd defines the command line for kong. [rootHelp] must name every command.
type rootCmd struct {
	Dev  dev.Command    `cmd:"" help:"Run a local demo cluster."`
	Init initClusterCmd `cmd:"" help:"Create a cluster with this machine as its first node."`
	Join joinClusterCmd `cmd:"" help:"Join this machine to an existing cluster."`

	Status statusCmd `cmd:"" help:"Show cluster health, open issues and how to resolve them."`

	Tenant   tenantCmd   `cmd:"" help:"Manage tenants, the accounts on your platform that own domains."`
	Domain   domainCmd   `cmd:"" help:"Manage customers' sending domains."`
	Mail     mailCmd     `cmd:"" help:"Find out why mail from an address fails."`
	Rotation rotationCmd `cmd:"" help:"Rotate the keys of many domains, or replace stolen keys."`
	Record   recordCmd   `cmd:"" help:"Manage custom DNS records in platform zones and delegated domains."`
	Pool     poolCmd     `cmd:"" help:"Manage pools: the SPF, host and rotation settings that domains share."`

	Zone       zoneCmd       `cmd:"" help:"Manage platform zones, to which customers' records point."`
	Nameserver nameServerCmd `cmd:"" help:"Manage the name servers in the NS records: nodes and secondaries."`
	Node       nodeCmd       `cmd:"" help:"Manage cluster nodes."`
	KEK        kekCmd        `cmd:"" help:"Manage the key-encryption key, which encrypts all private keys."`
	Backup     backupCmd     `cmd:"" help:"Save and verify backups."`
	Settings   settingsCmd   `cmd:"" help:"Show or change platform settings, branding and the storage version."`
	Token      tokenCmd      `cmd:"" help:"Manage API tokens."`
	Webhook    webhookCmd    `cmd:"" help:"Manage webhooks, which deliver events to your endpoints."`
	Audit      auditCmd      `cmd:"" help:"Show the audit log."`
	Agent      agentCmd      `cmd:"" help:"Sign mail or supply DKIM keys on a mail server."`

	Serve      node.ServeCmd         `cmd:"" help:"Run a node from its configuration file."`
	Export     exportZonesAndKeysCmd `cmd:"" help:"Export zone files and private keys for use without authd."`
	Version    node.VersionCmd       `cmd:"" help:"Print the version, commit and commit date."`
	Completion completionCmd         `cmd:"" help:"Print a shell completion script for bash, zsh or fish."`
}

// childProcessCmd defines the command line of the child process that generates keys for a node. It
// is separate from [rootCmd], because a parser for all commands would occupy several megabytes in
// that process for as long as the node runs.
type childProcessCmd struct {
	GenerateKeys node.KeyGeneratorProcessCmd `cmd:"" hidden:"" help:"Generate keys for the parent process."`
}

// newParser returns a parser that fills in cli. The parser calls exit after it has printed help.
func newParser(env *cmdenv.Env, cli any, exit func(int)) *kong.Kong {
	groups := []kong.Group{
		{Key: "api", Title: "Flags of every command that calls the API:"},
		{Key: "node", Title: "This node:"},
	}
	parser, err := kong.New(cli,
		kong.Name("authd"),
		kong.Writers(env.Stdout, env.Stderr),
		kong.Exit(exit),
		kong.Help(printHelp),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, FlagsLast: true, WrapUpperBound: 100}),
		kong.ExplicitGroups(groups),
		kong.Bind(env),
		kong.PostBuild(useDocTags),
	)
	if err != nil {
		panic(err) // invalid struct tags are a bug
	}
	return parser
}

// execute parses and runs a command line, and returns the exit status.
func execute(env *cmdenv.Env, args []string) int {
	var root any = new(rootCmd)
	switch {
	case len(args) == 0:
		args = []string{"--help"}
	case slices.Equal(args, []string{"help", "flags"}):
		root, args = new(clientFlags), []string{"--help"}
	case len(args) == 1 && args[0] == "--version":
		args = []string{"version"}
	case args[0] == "generate-keys":
		root = new(childProcessCmd)
	}
	printedHelp := false
	parser := newParser(env, root, func(int) { printedHelp = true })
	if os.Getenv("COMP_LINE") != "" { // a shell asks how to complete this command line
		kongcompletion.Register(parser) // prints the choices, one per line
		return ExitOK
	}
	args = expandHelp(parser.Model.Node, args)
	parsed, err := parser.Parse(escapeDashPrefixedValues(parser.Model.Node, args))
	if printedHelp {
		return ExitOK
	}
	command := parser.Model.Node
	if err == nil {
		command = parsed.Selected()
		err = cmp.Or(checkNoEmptyArgs(parsed), checkFlagValues(parsed), checkFlagCombinations(parsed))
		if err == nil {
			err = parsed.Run()
		}
	} else if parseErr, ok := errors.AsType[*kong.ParseError](err); ok {
		if c := parseErr.Context; c != nil && c.Selected() != nil {
			command = c.Selected()
		}
		if meant := suggestCommand(parseErr, args); meant != "" {
			problem, _, _ := strings.Cut(err.Error(), ",") // the rest is a guess by spelling
			command = findCommand(parser.Model.Node, meant)
			err = fmt.Errorf("%s (did you mean %q?)", problem, command.FullPath())
		}
		err = cmdenv.UsageError{Err: err}
	}
	if err == nil {
		return ExitOK
	}
	return reportError(env, command, err)
}

// reportError prints the error of command with a hint for the user, and returns the exit status.
func reportError(env *cmdenv.Env, command *kong.Node, err error) int {
	fmt.Fprintf(env.Stderr, "authd: %s\n", formatError(command, err))
	if hint := errorHint(err); hint != "" {
		fmt.Fprintf(env.Stderr, "  %s\n", hint)
	}
	if _, ok := errors.AsType[cmdenv.UsageError](err); ok {
		fmt.Fprintf(env.Stderr, "  try: %s --help\n", command.FullPath())
		return ExitUsage
	}
	if _, ok := errors.AsType[partialSuccessError](err); ok {
		return ExitPartial
	}
	return ExitFailure
}

// A partialSuccessError reports that a command succeeded only in part, or found a problem that
// needs attention. It results in the exit status [ExitPartial].
type partialSuccessError string

func (e partialSuccessError) Error() string { return string(e) }

// These are the exit statuses of authd.
const (
	ExitOK      = 0
	ExitFailure = 1 // the request was rejected or failed
	ExitUsage   = 2 // the command line is invalid; nothing was attempted
	ExitPartial = 3 // the command ran, but part of the result needs attention
)

// Run runs authd with the given arguments, excluding the program name, and returns the exit status.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	env := &cmdenv.Env{
		Ctx:    ctx,
		Stdin:  stdin,
		Stdout: cmdenv.WrappingWriter{W: cmdenv.SanitizingWriter{W: stdout}, Width: terminalWidth(stdout)},
		Stderr: cmdenv.WrappingWriter{W: cmdenv.SanitizingWriter{W: stderr}, Width: terminalWidth(stderr)},
	}
	defer env.FlushStderr()
	return execute(env, args)
}

// NewCommandParser returns a parser for the authd command line that discards all output. Tests use
// it to validate the commands in the documentation.
func NewCommandParser(ctx context.Context) *kong.Kong {
	return newParser(&cmdenv.Env{Ctx: ctx, Stdout: io.Discard, Stderr: io.Discard}, new(rootCmd), func(int) {})
}
