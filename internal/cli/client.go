package cli

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
	"authd/internal/textfile"
)

// clientFlags holds the flags shared by all commands that call the API.
type clientFlags struct {
	Addr      string `env:"AUTHD_ADDR" default:"unix:/var/lib/authd-dns/api.sock" group:"api" placeholder:"URL" help:"API address of any node, such as https://192.0.2.11:8301. Comma-separated addresses are tried in order (default: ${default}, the local node's socket, which requires no token)."`
	TokenFile string `group:"api" placeholder:"FILE" help:"File that contains the API token, or - for standard input (default: the token in $$AUTHD_TOKEN, or the file in $$AUTHD_TOKEN_FILE)."`
	CAFile    string `env:"AUTHD_CA_FILE" type:"existingfile" group:"api" placeholder:"FILE" help:"PEM file with the cluster's CA certificates (default: the system's trust store)."`
	Wait      bool   `group:"api" help:"After a change, wait until all nodes serve it."`
	Yes       bool   `env:"AUTHD_YES" group:"api" help:"Do not ask before a change that harms mail or cannot be undone. Without a terminal, such a change needs this flag."`
	Output    string `short:"o" enum:"table,json" default:"table" group:"api" help:"Output format: table or json."`
}

// AfterApply is a kong hook. It creates a session and binds it as the argument of the command's Run
// method.
func (f *clientFlags) AfterApply(env *cmdenv.Env, parsed *kong.Context) error {
	s, err := newSession(env, f)
	if err != nil {
		return err
	}
	parsed.Bind(s)
	return nil
}

// A session holds the API client and output settings for one run of a command.
type session struct {
	*cmdenv.Env
	api        *api.Client
	config     api.ClientConfig // configuration of the API client
	addr       string           // value of --addr
	outputJSON bool
}

func newSession(env *cmdenv.Env, f *clientFlags) (*session, error) {
	var err error
	config := api.ClientConfig{
		NodeAddresses:      strings.Split(f.Addr, ","),
		WaitForPropagation: f.Wait,
		UserAgent:          "authd-cli",
	}
	// The local socket needs no token. Ignore the one in the environment, because the user may be
	// using the socket to replace a token that no longer works.
	if !strings.HasPrefix(f.Addr, "unix:") || f.TokenFile != "" {
		if config.Token, err = env.AccessToken(f.TokenFile); err != nil {
			return nil, err
		}
	}
	if f.CAFile != "" {
		if config.RootCAsPEM, err = textfile.ReadTrimmed(f.CAFile); err != nil {
			return nil, fmt.Errorf("reading --ca-file: %w", err)
		}
	}
	s := &session{Env: env, addr: f.Addr, outputJSON: f.Output == "json"}
	config.ConfirmOptions = &api.ConfirmOptions{
		Mode:    api.ConfirmAsk,
		Confirm: s.confirm,
		Warn:    func(text string) { fmt.Fprintln(s.Stderr, "warning:", text) },
	}
	if f.Yes {
		config.ConfirmOptions.Mode = api.ConfirmWarn
	}
	if s.api, err = api.NewClient(config); err != nil {
		return nil, cmdenv.Usagef("--addr: %w", err)
	}
	s.config = config
	return s, nil
}

// formatError formats the error of command for the user. An API error is printed as a summary line,
// followed by one line for each detail.
func formatError(command *kong.Node, err error) string {
	p, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return simplifyEnumError(err.Error())
	}
	var b strings.Builder
	detail := nameFlags(command, p.Field, p.Detail)
	fmt.Fprintf(&b, "%s (%d", cmp.Or(detail, p.Title), p.Status)
	if p.Title != "" && p.Detail != "" {
		b.WriteString(" " + p.Title)
	}
	b.WriteString(")")
	for _, e := range p.Errors {
		if e.Detail != p.Detail {
			fmt.Fprintf(&b, "\n  %s", nameFlags(command, e.Field, e.Detail))
		}
	}
	if input := findInput(command, p.Field); !strings.Contains(detail, input) {
		fmt.Fprintf(&b, "\n  in: %s", input)
	}
	if len(p.ConflictingDomainIDs) > 0 && p.Code != api.CodeAmbiguousDomain { // its detail lists them
		fmt.Fprintf(&b, "\n  conflicting domains: %s", strings.Join(p.ConflictingDomainIDs, " "))
	}
	if p.RetryAt != nil {
		fmt.Fprintf(&b, "\n  retry after: %s", formatTime(p.RetryAt))
	}
	// Keep any context that wraps the API error, such as a file name.
	return strings.Replace(err.Error(), p.Error(), b.String(), 1)
}

// A hintError is an error with a hint that tells the user how to fix it.
type hintError struct {
	error
	hint string
}

func (e hintError) Unwrap() error { return e.error }

// errorHint returns advice on how to fix err, or "" if there is none.
func errorHint(err error) string {
	if h, ok := errors.AsType[hintError](err); ok {
		return h.hint
	}
	opErr, _ := errors.AsType[*net.OpError](err)
	isSocket := opErr != nil && opErr.Net == "unix"
	switch {
	case api.HasStatus(err, http.StatusUnauthorized):
		return "Provide an API token with --token-file FILE or AUTHD_TOKEN. For the demo cluster, run: . " +
			"authd-dev/env\n" +
			"  If the token is lost, root on a node needs none: " +
			"use --addr unix:/var/lib/authd-dns/api.sock (in the node's data_dir)."
	case api.HasStatus(err, http.StatusForbidden) && !strings.Contains(err.Error(), "root on a node"):
		return "The token's role does not allow this operation. " +
			"Use a token with the admin role, or ask an administrator."
	case api.HasStatus(err, http.StatusBadRequest) && api.HasCode(err, ""):
		// net/http rejects plain HTTP on a TLS port with status 400 and no authd error code.
		return "The node may require TLS. Use --addr https://…"
	case api.HasCode(err, api.CodeOutcomeUnknown):
		return "The change may have been applied. Check before you repeat the command."
	case api.HasCode(err, api.CodeNoLeader):
		return "To see the state of the nodes, run: authd status"
	case errors.Is(err, syscall.EACCES) && isSocket:
		return "Only root and the user that runs the node can use the local socket."
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ENOENT) && isSocket:
		if isSocket && "unix:"+fmt.Sprint(opErr.Addr) == node.LocalAPISocket && node.IsInstalled() {
			return "The node on this machine is not running. To start it, run: systemctl start authd-dns\n" +
				"  If it exits again, check its log: journalctl -u authd-dns"
		}
		return "No node is listening at this address. Specify another with --addr or AUTHD_ADDR. " +
			"For the demo cluster, run: . authd-dev/env"
	}
	if parseErr, ok := errors.AsType[*kong.ParseError](err); ok {
		return parseErrorHint(parseErr.Error())
	}
	if hostErr, ok := errors.AsType[x509.HostnameError](err); ok {
		return "The node's certificate is not valid for " + hostErr.Host + ". Use a name or address that it lists, " +
			"or add this one to api.hosts in the node's authd.toml, and restart the node."
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "Specify the cluster's CA certificate with --ca-file or AUTHD_CA_FILE"
	}
	return ""
}

// hasConsent reports whether the user has agreed to all that the command does, as with --yes.
func (s *session) hasConsent() bool { return s.config.ConfirmOptions.Mode == api.ConfirmWarn }

// confirm returns an error unless the user agrees to a change that has the given effect.
func (s *session) confirm(effect string) error {
	if s.hasConsent() {
		return nil
	}
	return s.Confirm(effect, "yes")
}

// confirmAndDelete calls del once the user has agreed to all its effects, which a dry run finds.
// The operation that del calls must support dry runs.
func (s *session) confirmAndDelete(del func() error) error {
	if s.hasConsent() {
		return del()
	}
	options := s.config.ConfirmOptions // s.api shares them
	options.Mode = api.ConfirmDryRun
	err := del()
	p, ok := errors.AsType[*api.Problem](err)
	if !ok || !p.NeedsConfirmation() {
		return err
	}
	if err := s.confirm(p.Detail + "\nThis cannot be undone."); err != nil {
		return err
	}
	options.Mode = api.ConfirmAsk // the harm may have changed while the user was reading
	options.Confirm = func(effect string) error {
		if effect == p.Detail {
			return nil
		}
		return s.confirm(effect)
	}
	return del()
}

// stopPrompting makes the session send the given confirmation mode with all further requests. If a
// node then demands confirmation for a change, the caller gets that as an error, and the user is
// not asked.
func (s *session) stopPrompting(mode api.ConfirmMode) {
	s.config.ConfirmOptions.Mode = mode // s.api shares the options
	s.config.ConfirmOptions.Confirm = nil
}

// dryRunFlag adds --dry-run to a command that makes one change.
type dryRunFlag struct {
	DryRun bool `help:"Show what the change would do and break, without making it."`
}

// run calls change. With --dry-run, the node makes no change, and replies with an error that
// describes what it would have done. run then prints that description, and succeeds.
func (f dryRunFlag) run(s *session, change func(*session) error) error {
	if !f.DryRun {
		return change(s)
	}
	s.stopPrompting(api.ConfirmDryRun)
	err := change(s)
	if p, ok := errors.AsType[*api.Problem](err); ok && p.NeedsConfirmation() {
		return s.printLineOrJSON(map[string]string{"detail": p.Detail}, "dry run: %s", p.Detail)
	}
	return err
}
