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

// rootCmd defines the command line for kong. A command's group determines its place in the output
// of "authd --help": commands in "first" and "daily" get a line each, and the others are listed by
// name only.
type rootCmd struct {
	Survey surveyCustomerDNSCmd `cmd:"" group:"first" help:"Say what a stolen key would cost your customers today."`
	Dev    dev.Command          `cmd:"" group:"first" help:"Try it on this machine."`
	Start  startClusterCmd      `cmd:"" group:"first" help:"Make this machine the first node."`
	Join   joinClusterCmd       `cmd:"" group:"first" help:"Make this machine one more node."`

	Add    domainAddShortcutCmd  `cmd:"" group:"daily" help:"Add a customer's domain, and print the link to send them."`
	List   domainListShortcutCmd `cmd:"" group:"daily" help:"List domains, and what is wrong with them."`
	Show   domainShowShortcutCmd `cmd:"" group:"daily" help:"Show a domain: its records, its keys, its mail."`
	Rotate rotateKeysCmd         `cmd:"" group:"daily" help:"Rotate keys for a domain, a tenant or everyone."`
	Check  checkDomainCmd        `cmd:"" group:"daily" help:"Say why mail from an address fails, and who must do what."`
	Status clusterStatusCmd      `cmd:"" group:"daily" help:"Say what is wrong here, and what to do next."`

	Domain   domainCmd       `cmd:"" group:"customers" help:"Domains from which customers send mail."`
	Tenant   tenantCmd       `cmd:"" group:"customers" help:"Tenants: the accounts at your platform. Each has its own domains."`
	Key      keyCmd          `cmd:"" group:"customers" help:"DKIM keys."`
	Rotation bulkRotationCmd `cmd:"" group:"customers" help:"Rotations of the keys of many domains."`
	Record   recordCmd       `cmd:"" group:"customers" help:"DNS records that you add to platform zones and to delegated domains."`
	Pool     poolCmd         `cmd:"" group:"customers" help:"Pools: what many domains share, such as SPF, mail hosts, link hosts and key rotation."`

	Zone     zoneCmd       `cmd:"" group:"platform" help:"Platform zones: the DNS zones to which customers' records point."`
	Server   nameServerCmd `cmd:"" group:"platform" help:"Name servers in the NS records: the nodes, and secondaries that run other software."`
	Node     nodeCmd       `cmd:"" group:"platform" help:"Add, remove and replace nodes."`
	KEK      kekCmd        `cmd:"" name:"kek" group:"platform" help:"The key that encrypts all private keys."`
	Backup   backupCmd     `cmd:"" group:"platform" help:"Save, restore and check backups."`
	Settings settingsCmd   `cmd:"" group:"platform" help:"Settings of the whole platform, and how customers see it."`
	Token    tokenCmd      `cmd:"" group:"platform" help:"API tokens."`
	Webhook  webhookCmd    `cmd:"" group:"platform" help:"Webhooks: addresses that get events."`
	Log      auditLogCmd   `cmd:"" group:"platform" help:"Who changed what."`
	Agent    agentCmd      `cmd:"" group:"platform" help:"Sign mail on a mail server, or give it the DKIM keys, even while no node answers."`
	Signer   signerCmd     `cmd:"" group:"platform" help:"Mail servers that get DKIM keys."`

	Serve        node.ServeCmd               `cmd:"" group:"service" help:"Run one node of a cluster from its configuration file."`
	Export       exportZonesAndKeysCmd       `cmd:"" group:"service" help:"Write zone files and private keys, to continue without authd."`
	Version      node.VersionCmd             `cmd:"" group:"service" help:"Print the release, the commit and its date."`
	GenerateKeys node.KeyGeneratorProcessCmd `cmd:"" hidden:"" help:"Make keys for the parent process."`
	SignMail     node.SigningProcessCmd      `cmd:"" hidden:"" help:"Sign mail for the parent process."`
}

// newParser returns a parser that fills in cli. The parser calls exit after it has printed help.
func newParser(env *cmdenv.Env, cli *rootCmd, exit func(int)) *kong.Kong {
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
		panic(err) // invalid struct tags are a bug
	}
	return parser
}

// execute parses and runs a command line, and returns the exit status.
func execute(env *cmdenv.Env, args []string) int {
	switch {
	case len(args) == 0:
		args = []string{"--help"}
	case len(args) == 1 && args[0] == "--version":
		// This is not a global flag, because some subcommands have their own --version.
		args = []string{"version"}
	}
	printedHelp := false
	parser := newParser(env, new(rootCmd), func(int) { printedHelp = true })
	parsed, err := parser.Parse(escapeDashPrefixedValues(parser.Model.Node, args))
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

// reportError prints err with a hint for the user, and returns the exit status. The command
// argument is the full name of the command that failed, if it is known.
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
	env := &cmdenv.Env{Ctx: ctx, Stdin: stdin, Stdout: cmdenv.SanitizingWriter{W: stdout}, Stderr: cmdenv.SanitizingWriter{W: stderr}}
	return execute(env, args)
}

// NewCommandParser returns a parser for the authd command line that discards all output. Tests use
// it to validate the commands in the documentation.
func NewCommandParser(ctx context.Context) *kong.Kong {
	return newParser(&cmdenv.Env{Ctx: ctx, Stdout: io.Discard, Stderr: io.Discard}, new(rootCmd), func(int) {})
}
