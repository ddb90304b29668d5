package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/alecthomas/kong"

	"authd/internal/cmdenv"
	"authd/internal/dev"
	"authd/internal/node"
)

// commands is the command line. The group of a command says where `authd --help` has it: first and daily have a line for
// each command, the others have names alone.
type commands struct {
	Survey surveyCmd   `cmd:"" group:"first" help:"Say what a stolen key would cost your customers today."`
	Dev    dev.Command `cmd:"" group:"first" help:"Try it on this machine."`
	Start  startCmd    `cmd:"" group:"first" help:"Make this machine the first node."`
	Join   joinCmd     `cmd:"" group:"first" help:"Make this machine one more node."`

	Add    addCmd    `cmd:"" group:"daily" help:"Add a customer's domain, and print the link to send them."`
	List   listCmd   `cmd:"" group:"daily" help:"List domains, and what is wrong with them."`
	Show   showCmd   `cmd:"" group:"daily" help:"Show a domain: its records, its keys, its mail."`
	Rotate rotateCmd `cmd:"" group:"daily" help:"Rotate keys for a domain, a tenant or everyone."`
	Check  checkCmd  `cmd:"" group:"daily" help:"Say why mail from an address fails, and who must do what."`
	Status statusCmd `cmd:"" group:"daily" help:"Say what is wrong here, and what to do next."`

	Domain   domainCmd   `cmd:"" group:"customers" help:"Domains from which customers send mail."`
	Tenant   tenantCmd   `cmd:"" group:"customers" help:"Tenants: the accounts at your platform. Each has its own domains."`
	Key      keyCmd      `cmd:"" group:"customers" help:"DKIM keys."`
	Rotation rotationCmd `cmd:"" group:"customers" help:"Rotations of the keys of many domains."`
	Record   recordCmd   `cmd:"" group:"customers" help:"DNS records that you add to platform zones and to delegated domains."`
	Pool     poolCmd     `cmd:"" group:"customers" help:"Pools: what many domains share, such as SPF, mail hosts, link hosts and key rotation."`

	Zone     zoneCmd     `cmd:"" group:"platform" help:"Platform zones: the DNS zones to which customers' records point."`
	Server   serverCmd   `cmd:"" group:"platform" help:"Name servers in the NS records: the nodes, and secondaries that run other software."`
	Node     nodeCmd     `cmd:"" group:"platform" help:"Add, remove and replace nodes."`
	KEK      kekCmd      `cmd:"" name:"kek" group:"platform" help:"The key that encrypts all private keys."`
	Backup   backupCmd   `cmd:"" group:"platform" help:"Save, restore and check backups."`
	Settings settingsCmd `cmd:"" group:"platform" help:"Settings of the whole platform, and how customers see it."`
	Token    tokenCmd    `cmd:"" group:"platform" help:"API tokens."`
	Webhook  webhookCmd  `cmd:"" group:"platform" help:"Webhooks: addresses that get events."`
	Log      logCmd      `cmd:"" group:"platform" help:"Who changed what."`
	Agent    agentCmd    `cmd:"" group:"platform" help:"Sign mail on a mail server, or give it the DKIM keys, even while no node answers."`
	Signer   signerCmd   `cmd:"" group:"platform" help:"Mail servers that get DKIM keys."`

	Serve        node.ServeCmd        `cmd:"" group:"service" help:"Run one node of a cluster from its configuration file."`
	Export       exportCmd            `cmd:"" group:"service" help:"Write zone files and private keys, to continue without authd."`
	Version      node.VersionCmd      `cmd:"" group:"service" help:"Print the release, the commit and its date."`
	GenerateKeys node.GenerateKeysCmd `cmd:"" hidden:"" help:"Make keys for the parent process."`
	SignMail     node.SignMailCmd     `cmd:"" hidden:"" help:"Sign mail for the parent process."`
}

// newParser makes the parser of a command line. It calls exit once it has printed help.
func newParser(env *cmdenv.Env, cli *commands, exit func(int)) *kong.Kong {
	groups := []kong.Group{
		{Key: "api", Title: "API:"},
		{Key: "files", Title: "Several machines at once, Kubernetes, Ansible:"},
		{Key: "look", Title: "What customers see:"},
		{Key: "one-click", Title: "One click at the customer's DNS provider:"},
	}
	for _, key := range slices.Concat(detailedHelpGroups, compactHelpGroups) {
		groups = append(groups, kong.Group{Key: key, Title: "Commands:"})
	}
	parser, err := kong.New(cli,
		kong.Name("authd"),
		kong.Writers(env.Stdout, env.Stderr),
		kong.Exit(exit),
		kong.Help(printHelp),
		kong.ConfigureHelp(kong.HelpOptions{Compact: true, FlagsLast: true, WrapUpperBound: 100}),
		kong.ExplicitGroups(groups),
		kong.Bind(env),
	)
	if err != nil {
		panic(err) // the grammar is wrong
	}
	return parser
}

// execute runs one command line and says how to exit.
func execute(env *cmdenv.Env, args []string) int {
	switch {
	case len(args) == 0:
		args = []string{"--help"}
	case len(args) == 1 && args[0] == "--version":
		args = []string{"version"} // no flag: commands have flags of this name
	}
	printedHelp := false
	parser := newParser(env, new(commands), func(int) { printedHelp = true })
	parsed, err := parser.Parse(reorderArgs(parser.Model.Node, args))
	if printedHelp {
		return ExitOK
	}
	command := ""
	if err == nil {
		command = parsed.Selected().FullPath()
		if err = cmp.Or(checkNoEmptyArgs(parsed), checkFlagCombinations(parsed)); err == nil {
			err = parsed.Run()
		}
	} else if _, ok := errors.AsType[*kong.ParseError](err); ok {
		err = cmdenv.UsageError{Err: err}
	}
	if err == nil {
		return ExitOK
	}
	return reportError(env, command, err)
}

// fail prints an error as people need it, and says how to exit. command is what ran.
func reportError(env *cmdenv.Env, command string, err error) int {
	fmt.Fprintf(env.Stderr, "authd: %s\n", formatError(err))
	if hint := errorHint(err); hint != "" {
		fmt.Fprintf(env.Stderr, "  %s\n", hint)
	}
	if usage, ok := errors.AsType[cmdenv.UsageError](err); ok {
		if parseErr, ok := errors.AsType[*kong.ParseError](usage.Err); ok && parseErr.Context != nil {
			if node := parseErr.Context.Selected(); node != nil {
				command = "authd " + node.Path()
			}
		}
		fmt.Fprintf(env.Stderr, "  try: %s --help\n", cmp.Or(command, "authd"))
		return ExitUsage
	}
	if _, ok := errors.AsType[partialError](err); ok {
		return ExitPartial
	}
	return ExitFailure
}

// partlyDone says which part of the input was not done. The rest was.
type partialError string

func (e partialError) Error() string { return string(e) }

// Exit codes.
const (
	ExitOK      = 0
	ExitFailure = 1 // asked for something that was refused or could not be done
	ExitUsage   = 2 // asked wrongly: nothing was tried
	ExitPartial = 3 // done, but for a part of the input that somebody has to look at
)

// Run is the program: main without the process around it.
func Run(ctx context.Context, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	env := &cmdenv.Env{Ctx: ctx, Stdin: stdin, Stdout: cmdenv.SanitizingWriter{W: stdout}, Stderr: cmdenv.SanitizingWriter{W: stderr}}
	return execute(env, args)
}

// Grammar returns the parser of the command line, for tests that check documents against it.
func NewCommandParser(ctx context.Context) *kong.Kong {
	return newParser(&cmdenv.Env{Ctx: ctx, Stdout: io.Discard, Stderr: io.Discard}, new(commands), func(int) {})
}
