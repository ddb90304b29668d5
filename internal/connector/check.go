package connector

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/internal/keyclient"
	"authd/internal/mailvendor"
)

// check tests every account in the configuration file without changing anything. It writes what
// works to stdout and what does not to stderr, and returns an error if it found a problem.
func check(ctx context.Context, path string, logger *slog.Logger, stdout, stderr io.Writer) error {
	c, err := loadConfig(path)
	if err != nil {
		return err
	}
	failed := false
	for _, a := range c.Accounts {
		problems, err := c.checkAccount(ctx, &a, logger, stdout)
		for _, p := range problems {
			failed = true
			fmt.Fprintf(stderr, "%s: %v\n", p.Subject, p.Err)
			if hint := p.Hint(); hint != "" {
				fmt.Fprintf(stderr, "  %s\n", hint)
			}
		}
		if err != nil {
			return fmt.Errorf("%s: account %s: %w", path, a.Name, err)
		}
	}
	if failed {
		return fmt.Errorf("%s: fix the problems above", path)
	}
	_, err = fmt.Fprintf(stdout, "%s: good\n", path)
	return err
}

// checkAccount tests one account at the vendor and its token at every node, and writes how many of
// its domains are ready.
func (c *config) checkAccount(ctx context.Context, a *accountConfig, logger *slog.Logger, w io.Writer) (problems []keyclient.Problem, err error) {
	about := "account " + a.Name
	add := func(errs ...error) {
		for _, err := range errs {
			if err != nil {
				problems = append(problems, keyclient.Problem{Subject: about, Err: err})
			}
		}
	}
	add(a.tryVendor(ctx, w)...)
	client, err := c.client(a)
	if err != nil {
		add(err)
		return problems, nil
	}
	domains, atNodes, err := keyclient.ProbeNodes(ctx, client, logger, w)
	for _, p := range atNodes {
		problems = append(problems, keyclient.Problem{Subject: about + ": " + p.Subject, Err: p.Err})
	}
	if err != nil {
		return problems, err
	}
	if keyclient.RequiresTenant(domains) {
		add(fmt.Errorf("token_file: %w", keyclient.ErrTokenRequiresTenant))
	}
	add(untakenKeys(a.Vendor, domains)...)
	return problems, a.showVendor(w, domains)
}

// showVendor writes which of the domains that authd has are not ready at a mail vendor.
func (o *accountConfig) showVendor(to io.Writer, domains []api.FromDomainKeys) error {
	all, err := (&vendorDisk{disk: keyclient.PrivateDir(o.Dir)}).load()
	if err != nil {
		return err
	}
	for _, d := range domains {
		if at := all[d.From]; at != nil {
			at.listed = true
		}
	}
	maps.DeleteFunc(all, func(_ string, d *queued) bool { return !d.listed }) // removed from authd
	var b strings.Builder
	ready, shown := 0, 0
	for _, name := range slices.Sorted(maps.Keys(all)) {
		d := all[name]
		if d.ready() {
			ready++
		}
		if d.Reason != "" && shown < keyclient.MaxListedDomains {
			shown++
			fmt.Fprintf(&b, "  %s: %s\n", name, d.Reason)
		}
	}
	_, err = fmt.Fprintf(to, "%s: %d of %d domains are ready there\n%s", o.Name, ready, len(all), b.String())
	return err
}

// checker is a vendor that can say more of an account before the connector works there.
type checker interface {
	missing(ctx context.Context, o *accountConfig, to io.Writer) []error
}

// tryVendor finds out what is missing in a vendor's account before the connector works there. It asks for a domain that nobody can have.
func (o *accountConfig) tryVendor(ctx context.Context, to io.Writer) []error {
	kind := vendors[o.Vendor]
	v, err := kind.open(o)
	if err != nil {
		return []error{err}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*vendorTime)
	defer cancel()
	keys, takes := v.(keyVendor)
	if !takes {
		return []error{v.account(ctx)}
	}
	err = paced(ctx, kind.pace, func() error {
		_, err := keys.read(ctx, nobodys, api.SigningKey{})
		return err
	})
	if _, ofAccount := errors.AsType[*accountError](err); err != nil && !ofAccount && !errors.Is(err, errUnknown) && !errors.Is(err, errRefused) && !errors.Is(err, errBusy) {
		err = &accountError{api.AccountUnreachable, lastWords(err)}
	}
	if !errors.Is(err, errUnknown) {
		return []error{err}
	}
	if c, ok := v.(checker); ok {
		return c.missing(ctx, o, to)
	}
	return nil
}

// untakenKeys lists the domains whose keys a vendor cannot take.
func untakenKeys(format string, domains []api.FromDomainKeys) (wrong []error) {
	if mailvendor.HasOwnKeys(format) {
		return nil
	}
	for _, d := range domains {
		why := ""
		for _, k := range d.Selectors {
			switch {
			case k.Domain != d.From: // another signature, such as the platform's
				continue
			case k.Algorithm != "rsa":
				why = "the vendor takes RSA keys alone. A domain keeps its algorithm, so remove it, and add it to a pool with rsa2048"
				continue
			case vendors[format].noDots && strings.Contains(k.Selector, "."):
				why = fmt.Sprintf("the vendor takes no selector with a dot, such as %s. To get another one: authd rotate %s", k.Selector, d.From)
				continue
			}
			why = "" // one key is enough
			break
		}
		if d.Imported && d.Domain == d.From {
			why = importedReason(d.From)
		}
		if why != "" && len(wrong) < keyclient.MaxListedDomains {
			wrong = append(wrong, fmt.Errorf("%s: %s", d.From, why))
		}
	}
	return wrong
}

// nobodys is a domain that nobody can have (RFC 6761 section 6.4).
const nobodys = "authd-connector-check.invalid"

// noKey is a key that no vendor takes.
func noKey() api.SigningKey {
	return api.SigningKey{Selector: "-", Key: api.SecretString(pem.EncodeToMemory(&pem.Block{Type: "NONE", Bytes: []byte("-")}))}
}

// paced makes one call when the vendor may accept it. A connector that runs makes calls too.
func paced(ctx context.Context, pace time.Duration, call func() error) error {
	const tries, margin = 10, 50 * time.Millisecond
	for range tries {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pace + margin):
		}
		if err := call(); !errors.Is(err, errBusy) {
			return err
		}
	}
	return fmt.Errorf("%w: other programs, such as a running connector, make all the calls that it allows. Try again when they are done", errBusy)
}
