package mail

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"authd/test/integration/testbed"
)

// dkimVerifiers are three independent DKIM verifiers of the kind that mail receivers run: OpenDKIM,
// rspamd and go-msgauth. They look up keys through a caching resolver.
type dkimVerifiers struct{ *testbed.MailHost }

// startDKIMVerifiers starts the verifiers on a host of their own. It checks that each of them
// rejects an unsigned message.
func startDKIMVerifiers(c *testbed.Cluster) *dkimVerifiers {
	c.Helper()
	h := testbed.StartMailHost(c, "verifier", "127.0.0.52")
	v := &dkimVerifiers{h}
	h.WriteHostFile("/etc/opendkim.conf",
		"Mode v\nNameservers 192.0.2.100\nResolverConfiguration /etc/opendkim.resolver\n")
	// Without this, OpenDKIM's built-in resolver answers NXDOMAIN for every name below test.
	h.WriteHostFile("/etc/opendkim.resolver", "server:\n  local-zone: \"test.\" nodefault\n")
	h.Eventually(testbed.Timeout, "rspamd", func() error {
		_, err := v.scanWithRspamd(nil)
		return err
	})
	rejection := fmt.Sprint(v.verify([]byte("From: a@b.example\r\n\r\nHello\r\n"), "b.example"))
	for _, name := range []string{"go-msgauth: ", "OpenDKIM: ", "rspamd: "} {
		if !strings.Contains(rejection, name) {
			h.Fatalf("not all verifiers rejected an unsigned message: %s", rejection)
		}
	}
	return v
}

// verify returns an error for each verifier that does not find a valid signature by exactly the
// given domain.
func (v *dkimVerifiers) verify(text []byte, domain string) error {
	signers, errs := testbed.NewVerifier(v.T, testbed.Msgauth, testbed.LookupTXT).Verify(text)
	if errs == nil && !slices.Contains(signers, domain) {
		errs = fmt.Errorf("go-msgauth: signed by %q", signers)
	}
	cmd := v.Command("opendkim", "-x", "/etc/opendkim.conf", "-vvv", "-t", "-")
	cmd.Stdin = bytes.NewReader(text)
	out, err := cmd.CombinedOutput()
	output := string(out)
	if err != nil {
		errs = errors.Join(errs, fmt.Errorf("run OpenDKIM: %w: %s", err, output))
	} else if !strings.Contains(output, "dkim=pass ") || strings.Contains(output, "dkim=fail") ||
		!strings.Contains(output, " header.d="+domain+" ") {
		errs = errors.Join(errs, fmt.Errorf("OpenDKIM: %s", output))
	}
	result, err := v.scanWithRspamd(text)
	allowed := result.Symbols["R_DKIM_ALLOW"].Options
	if err != nil {
		errs = errors.Join(errs, fmt.Errorf("scan with rspamd: %w", err))
	} else if !slices.ContainsFunc(allowed, func(option string) bool { return strings.HasPrefix(option, domain+":") }) {
		errs = errors.Join(errs, fmt.Errorf("rspamd: %+v", result))
	}
	return errs
}

// An rspamdResult holds the part of rspamd's scan result that the tests use.
type rspamdResult struct {
	Symbols map[string]struct{ Options []string }
}

func (v *dkimVerifiers) scanWithRspamd(text []byte) (result rspamdResult, err error) {
	req, err := http.NewRequest(http.MethodPost, "http://127.0.0.1:11333/checkv2", bytes.NewReader(text))
	if err != nil {
		return result, err
	}
	req.Header.Set("IP", testbed.RemoteClient) // rspamd does not verify mail from a loopback address
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return result, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil {
		err = json.Unmarshal(body, &result)
	}
	return result, err
}
