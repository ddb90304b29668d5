package agent

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"syscall"

	"authd/api"
	"authd/internal/agent/failover"
	"authd/internal/agent/signer"
)

// Check queries each node, and writes to w which keys the agent would serve. It returns the problems
// that it found, such as an agent that is not running, and warnings about what may delay mail or
// leave it unsigned. Check changes nothing.
func Check(ctx context.Context, opts Options, w io.Writer) (problems []Problem, warnings []string, err error) {
	c, err := loadConfig(opts.ConfigPath)
	if err != nil {
		return nil, nil, err
	}
	client, err := c.nodeClientConfig()
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", opts.ConfigPath, err)
	}
	if _, err := c.mailServerTokenHash(); err != nil {
		return nil, nil, fmt.Errorf("%s: %w", opts.ConfigPath, err)
	}
	domains, nodeErrors, err := failover.Survey(ctx, client, c.CacheDir, opts.Logger, w)
	if err != nil {
		return nil, nil, err
	}
	for _, e := range nodeErrors {
		problems = append(problems, Problem{Subject: e.Address, Err: e.Err})
	}
	if err := printDomains(w, c, domains); err != nil {
		return nil, nil, err
	}
	found, warnings := c.checkRunning(ctx, c.hash(client))
	isRunning := len(found) == 0
	if isRunning {
		if found, err = c.checkSigning(w, domains); err != nil {
			return nil, nil, err
		}
	}
	problems = append(problems, found...)
	if c.lacksClientToken() {
		problems = append(problems, Problem{Subject: "listen", Err: errNoClientToken})
	}
	hasTenant := func(d api.FromDomainKeys) bool { return d.Tenant != "" }
	if len(c.Milter.Listen) > 0 && slices.ContainsFunc(domains, hasTenant) {
		problems = append(problems, Problem{Subject: "token_file", Err: signer.ErrTokenRequiresTenant})
	}
	if !isRunning { // the plan might take another milter at the agent's address for the agent
		return problems, warnings, nil
	}
	openWays, err := checkPostfix(ctx, c.postfixOptions(opts.ConfigPath))
	if err != nil {
		problems = append(problems, Problem{Subject: "Postfix", Err: err})
	}
	return problems, append(warnings, openWays...), nil
}

// printDomains writes which keys sign for each domain, and where the mail server finds them.
func printDomains(w io.Writer, c *config, domains []api.FromDomainKeys) error {
	var b strings.Builder
	for i, d := range domains {
		if i == maxDomainsShown {
			fmt.Fprintf(&b, "  and %d more\n", len(domains)-maxDomainsShown)
			break
		}
		names := make([]string, len(d.Selectors))
		for i, k := range d.Selectors {
			names[i] = k.Selector + "._domainkey." + k.Domain
		}
		slices.Sort(names)
		if d.UsesImportedKey && len(names) == 0 {
			names = []string{"mail is deferred, because a restricted token may not use an imported key. " +
				"To replace the key, run: authd domain rotate " + d.SigningDomain}
		} else if len(names) == 0 {
			names = []string{"cannot sign now. To see why, run on a node: authd mail check " + d.From}
		}
		fmt.Fprintf(&b, "  %s: %s\n", d.From, strings.Join(names, " "))
	}
	if len(c.Listen) > 0 && !c.lacksClientToken() {
		fmt.Fprintf(&b, "the mail server gets these keys from %s\n", strings.Join(c.Listen, " and "))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// A Problem is a fault in the agent's set-up that [Check] found, such as a node that does not
// answer.
type Problem struct {
	Subject string // a configuration key, or the address of a node
	Err     error
}

// maxDomainsShown is the maximum number of domains that [Check] lists.
const maxDomainsShown = 20

// Hint tells the operator which setting to check or which command to run, or returns "" if it has
// no advice for p.
func (p Problem) Hint() string {
	if err, ok := errors.AsType[*tls.CertificateVerificationError](p.Err); ok {
		return certificateHint(err)
	}
	switch {
	case errors.Is(p.Err, errNotRunning):
		return "run: systemctl restart authd-dns-agent. If that does not help, read: journalctl -u authd-dns-agent"
	case errors.Is(p.Err, errNotAgent):
		return "to see which program it is, run: ss -lntp. If it is not authd, give the agent a free " +
			"port in agent.toml and in the mail server. In either case, then run: systemctl restart authd-dns-agent"
	case api.HasStatus(p.Err, http.StatusUnauthorized):
		return "check that token_file contains a valid token with the signer role"
	case api.HasStatus(p.Err, http.StatusForbidden):
		return "the token needs the signer role"
	case errors.Is(p.Err, syscall.ECONNREFUSED):
		return "check that the node runs, and that nodes has the address of its API"
	}
	return ""
}

// certificateHint returns advice for a node whose certificate the agent rejects.
func certificateHint(err *tls.CertificateVerificationError) string {
	leaf := err.UnverifiedCertificates[0]
	// While a node cannot unseal the cluster's CA, it signs its own certificate, for both ends of a
	// connection.
	isPlaceholder := leaf.Issuer.CommonName == leaf.Subject.CommonName &&
		slices.Contains(leaf.ExtKeyUsage, x509.ExtKeyUsageClientAuth)
	isFromCluster := isPlaceholder || strings.HasPrefix(leaf.Issuer.CommonName, "authd cluster ")
	_, isOtherHost := errors.AsType[x509.HostnameError](err)
	invalid, isInvalid := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case isInvalid && invalid.Reason == x509.Expired:
		return "check this machine's clock. If it is right, run authd status on that node"
	case isFromCluster && isOtherHost:
		return "correct that host in nodes, or add it to api.hosts on that node, and restart the node"
	case isFromCluster:
		return "check that ca_file contains the cluster's CA certificate"
	}
	return fmt.Sprintf("this certificate is from %q, not from the cluster's CA, as with api.cert_file. "+
		"Append the certificate of its CA to ca_file, check that nodes has a host that it is valid for, "+
		"and restart the agent", leaf.Issuer.CommonName)
}

// checkSigning has the running agent sign a test message on each milter address, and writes the
// results to w. The message is never delivered.
func (c *config) checkSigning(w io.Writer, domains []api.FromDomainKeys) (problems []Problem, err error) {
	i := slices.IndexFunc(domains, func(d api.FromDomainKeys) bool { return len(d.Selectors) > 0 })
	if i < 0 {
		return nil, nil
	}
	from := domains[i].From
	for _, address := range c.Milter.Listen {
		network, rest := splitNetwork(address)
		keys, err := signer.SignTestMessage(network, rest, from)
		if err != nil {
			problems = append(problems, Problem{Subject: "milter " + address, Err: err})
			continue
		}
		_, err = fmt.Fprintf(w, "%s signed a test message from %s with %s\n", address, from, strings.Join(keys, " "))
		if err != nil {
			return problems, err
		}
	}
	return problems, nil
}
