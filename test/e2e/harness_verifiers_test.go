package e2e_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/emersion/go-msgauth/dkim"

	"authd/test/testnet"
)

// dkimVerifiers are three independent DKIM verifiers of the kind that mail receivers run: OpenDKIM,
// rspamd and go-msgauth. They look up keys through a caching resolver.
type dkimVerifiers struct{ *mailHost }

// startDKIMVerifiers starts the verifiers on h, which must have the users _rspamd and opendkim. It
// checks that each of them rejects an unsigned message.
func (h *mailHost) startDKIMVerifiers() *dkimVerifiers {
	h.Helper()
	v := &dkimVerifiers{h}
	h.writeHostFile("/etc/opendkim.conf",
		"Mode v\nNameservers 192.0.2.100\nResolverConfiguration /etc/opendkim.resolver\n")
	// Without this, OpenDKIM's built-in resolver answers NXDOMAIN for every name below test.
	h.writeHostFile("/etc/opendkim.resolver", "server:\n  local-zone: \"test.\" nodefault\n")
	h.writeHostFile("/etc/rspamd/local.d/dkim_signing.conf", "enabled = false;")
	h.startRspamd()
	h.eventually(labStartTimeout, "rspamd", func() error {
		if !h.externalMilter.IsRunning() {
			return fmt.Errorf("process exited: %w", testnet.ErrStopWaiting)
		}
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
	var errs error
	if err := verifyWithMsgauth(text, domain); err != nil {
		errs = fmt.Errorf("go-msgauth: %w", err)
	}
	cmd := v.hostCommand("opendkim", "-x", "/etc/opendkim.conf", "-vvv", "-t", "-")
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

// verifyWithMsgauth verifies a message with go-msgauth. All signatures must be valid, and one
// must be by domain.
func verifyWithMsgauth(text []byte, domain string) error {
	results, err := dkim.VerifyWithOptions(bytes.NewReader(text), &dkim.VerifyOptions{LookupTXT: lookupTXT})
	if err != nil {
		return err
	}
	aligned := false
	for _, result := range results {
		if result.Err != nil {
			return result.Err
		}
		aligned = aligned || result.Domain == domain
	}
	if !aligned {
		return fmt.Errorf("%w by %s", errUnsigned, domain)
	}
	return nil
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
	req.Header.Set("IP", remoteClientAddress) // rspamd does not verify mail from a loopback address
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
