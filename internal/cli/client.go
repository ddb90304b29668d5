package cli

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"

	"github.com/alecthomas/kong"

	"authd/api"
	"authd/internal/cmdenv"
	"authd/internal/node"
)

// clientFlags holds the flags shared by all commands that call the API.
type clientFlags struct {
	Addr      string `env:"AUTHD_ADDR" default:"unix:/var/lib/authd-dns/api.sock" group:"api" placeholder:"URL" help:"API address of any node, such as https://192.0.2.11:8301. Comma-separated addresses are tried in order (default: ${default}, the local node's socket, which requires no token)."`
	TokenFile string `group:"api" placeholder:"FILE" help:"File that contains the API token, or - for standard input (default: the token in $$AUTHD_TOKEN, or the file in $$AUTHD_TOKEN_FILE)."`
	CAFile    string `env:"AUTHD_CA_FILE" type:"existingfile" group:"api" placeholder:"FILE" help:"PEM file with the cluster's CA certificates (default: the system's trust store)."`
	Wait      bool   `group:"api" help:"After a change, wait until all nodes serve it."`
	Yes       bool   `env:"AUTHD_YES" group:"api" help:"Skip the confirmation prompt for changes that affect many customers."`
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
	config := api.ClientConfig{NodeAddresses: strings.Split(f.Addr, ","), WaitForPropagation: f.Wait, UserAgent: "authd-cli"}
	// The local socket needs no token. Ignore the one in the environment, because the user may be
	// using the socket to replace a token that no longer works.
	if !strings.HasPrefix(f.Addr, "unix:") || f.TokenFile != "" {
		var err error
		if config.Token, err = env.AccessToken(f.TokenFile); err != nil {
			return nil, err
		}
	}
	if f.CAFile != "" {
		var err error
		if config.RootCAsPEM, err = os.ReadFile(f.CAFile); err != nil {
			return nil, fmt.Errorf("reading --ca-file: %w", err)
		}
	}
	s := &session{Env: env, addr: f.Addr, outputJSON: f.Output == "json"}
	config.ConfirmOptions = s.newConfirmOptions(f.Yes)
	client, err := api.NewClient(config)
	if err != nil {
		return nil, cmdenv.Usagef("--addr: %w", err)
	}
	s.api, s.config = client, config
	return s, nil
}

// formatError formats err for the user. An API error is printed as a summary line, followed by one
// line for each detail.
func formatError(err error) string {
	p, ok := errors.AsType[*api.Problem](err)
	if !ok {
		return simplifyEnumError(err.Error())
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s (%d", cmp.Or(p.Detail, p.Title), p.Status)
	if p.Title != "" && p.Detail != "" {
		b.WriteString(" " + p.Title)
	}
	b.WriteString(")")
	if len(p.Errors) > 0 {
		for _, e := range p.Errors {
			fmt.Fprintf(&b, "\n  field %s: %s", e.Field, e.Detail)
		}
	} else if p.Field != "" {
		fmt.Fprintf(&b, "\n  field: %s", p.Field)
	}
	if len(p.ConflictingDomainIDs) > 0 && p.Code != api.CodeAmbiguousDomain { // the detail of that code already lists them
		fmt.Fprintf(&b, "\n  domains in the way: %s", strings.Join(p.ConflictingDomainIDs, " "))
	}
	if p.RetryAt != nil {
		fmt.Fprintf(&b, "\n  possible from: %s", formatTime(p.RetryAt))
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
	problem, _ := errors.AsType[*api.Problem](err)
	switch {
	case api.HasStatus(err, http.StatusUnauthorized):
		return "give it with --token-file FILE or in AUTHD_TOKEN; authd dev writes both address and token to a file: . authd-dev/env\n" +
			"  lost? as root on a node none is needed: --addr unix:/var/lib/authd-dns/api.sock (its data_dir)"
	case api.HasStatus(err, http.StatusForbidden):
		return "this token's scope does not allow that: use one with scope admin, or ask an admin"
	case api.HasStatus(err, http.StatusBadRequest) && api.HasCode(err, ""):
		// net/http rejects plain HTTP on a TLS port with status 400 and no authd error code.
		return "ask it over TLS: --addr https://…"
	case problem != nil && problem.Code == api.CodeConfirmationRequired && problem.Field == "confirm_count":
		return "with authd domain delete, confirm with --confirm-count N; authd domain restore --actor TOKEN --within 1h brings back what was removed by mistake"
	case api.HasCode(err, api.CodeOutcomeUnknown):
		return "check whether the change was made before you repeat the command"
	case api.HasCode(err, api.CodeNoLeader):
		return "to see the nodes and the leader: authd status"
	case errors.Is(err, syscall.EACCES):
		return "the local socket is for the user that the node runs as, and root"
	case errors.Is(err, syscall.ECONNREFUSED), errors.Is(err, syscall.ENOENT) && isSocket:
		if isSocket && "unix:"+fmt.Sprint(opErr.Addr) == node.LocalAPISocket && node.IsInstalled() {
			return "the node on this machine does not run. Start it: systemctl start authd-dns. If it ends again, its log says why: journalctl -u authd-dns"
		}
		return "is a node running there? Give another with --addr or AUTHD_ADDR; authd dev writes its own to a file: . authd-dev/env"
	}
	if parseErr, ok := errors.AsType[*kong.ParseError](err); ok && suggestCommand(parseErr.Error()) != "" {
		return suggestCommand(parseErr.Error())
	} else if ok && strings.Contains(parseErr.Error(), "unknown flag --token,") {
		return "everybody on this machine can read the arguments of a command: write the token to a file of your own for --token-file, or set AUTHD_TOKEN"
	} else if ok && strings.Contains(parseErr.Error(), "unknown flag") {
		return "is it a value? Put -- before the values of the command"
	}
	if hostErr, ok := errors.AsType[x509.HostnameError](err); ok {
		return "its certificate does not name " + hostErr.Host + ": use a name or address that it lists, or issue a new certificate (authd node add ADDRESS --api-hosts " + hostErr.Host + ", then authd join)"
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return "give the CA that vouches for the node with --ca-file or AUTHD_CA_FILE"
	}
	return ""
}
