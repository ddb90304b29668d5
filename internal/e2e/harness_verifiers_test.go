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

	"authd/zone/zonetest"
)

// receivers are three programs that verify signatures, as those who get the mail have them: OpenDKIM, rspamd and go-msgauth. They ask a
// resolver with a cache.
type receivers struct{ *mailHost }

// startReceivers starts them on a machine, which has the users _rspamd and opendkim.
func (h *mailHost) startReceivers() *receivers {
	h.Helper()
	r := &receivers{h}
	h.put("/etc/opendkim.conf", "Mode v\nNameservers 192.0.2.100\nResolverConfiguration /etc/opendkim.resolver\n")
	h.put("/etc/opendkim.resolver", "server:\n  local-zone: \"test.\" nodefault\n") // otherwise its resolver knows that test. has no names
	h.put("/etc/rspamd/local.d/dkim_signing.conf", "enabled = false;")
	h.runRspamd()
	h.eventually(labStart, "rspamd", func() error {
		if !h.signer.IsRunning() {
			return fmt.Errorf("it ended: %w", zonetest.ErrStopWaiting)
		}
		_, err := r.rspamd(nil)
		return err
	})
	refused := fmt.Sprint(r.verify([]byte("From: a@b.example\r\n\r\nHello\r\n"), "b.example"))
	for _, name := range []string{"go-msgauth: ", "OpenDKIM: ", "rspamd: "} {
		if !strings.Contains(refused, name) {
			h.Fatalf("not all receivers refuse a message without a signature: %s", refused)
		}
	}
	return r
}

// verify says which of them do not accept a message, because it is not signed by exactly this domain.
func (r *receivers) verify(text []byte, domain string) error {
	var wrong error
	if err := verifiedAt(resolverAddress, text, domain); err != nil {
		wrong = fmt.Errorf("go-msgauth: %w", err)
	}
	c := r.command("opendkim", "-x", "/etc/opendkim.conf", "-vvv", "-t", "-")
	c.Stdin = bytes.NewReader(text)
	out, err := c.CombinedOutput()
	if said := string(out); err != nil || !strings.Contains(said, "dkim=pass ") || strings.Contains(said, "dkim=fail") || !strings.Contains(said, " header.d="+domain+" ") {
		wrong = errors.Join(wrong, fmt.Errorf("OpenDKIM: %w %s", err, said))
	}
	said, err := r.rspamd(text)
	if allowed := said.Symbols["R_DKIM_ALLOW"].Options; err != nil || !slices.ContainsFunc(allowed, func(one string) bool { return strings.HasPrefix(one, domain+":") }) {
		wrong = errors.Join(wrong, fmt.Errorf("rspamd: %w %+v", err, said))
	}
	return wrong
}

// verifiedAt verifies a message with go-msgauth and the keys that a name server gives.
func verifiedAt(server string, text []byte, domain string) error {
	lookup := func(name string) ([]string, error) { return lookupTXTAt(server, name) }
	results, err := dkim.VerifyWithOptions(bytes.NewReader(text), &dkim.VerifyOptions{LookupTXT: lookup})
	if err != nil {
		return err
	}
	aligned := false
	for _, one := range results {
		if one.Err != nil {
			return one.Err
		}
		aligned = aligned || one.Domain == domain
	}
	if !aligned {
		return fmt.Errorf("%w by %s", errUnsigned, domain)
	}
	return nil
}

// rspamdSays is a part of rspamd's reply.
type rspamdSays struct {
	Symbols map[string]struct{ Options []string }
}

func (r *receivers) rspamd(text []byte) (said rspamdSays, err error) {
	reply, err := http.Post("http://127.0.0.1:11333/checkv2", "message/rfc822", bytes.NewReader(text))
	if err != nil {
		return said, err
	}
	defer reply.Body.Close()
	body, err := io.ReadAll(reply.Body)
	if err == nil {
		err = json.Unmarshal(body, &said)
	}
	return said, err
}

// ownServer is a mail server of the platform. It signs as "Your own program" in docs/signing.md, with keys from the agent beside it.
type ownServer struct{ *mailHost }

func (s ownServer) ServeHTTP(http.ResponseWriter, *http.Request) {} // it has no API

// Send implements vendortest.Vendor. Without a message, it only asks for the keys.
func (s ownServer) Send(from string, message []byte) ([]byte, error) {
	r, err := http.NewRequest(http.MethodGet, "http://"+s.address+":8200/v1/dkim/"+from, nil)
	if err != nil {
		return nil, err
	}
	r.Header.Set("X-Vault-Token", "none")
	reply, err := http.DefaultClient.Do(r)
	if err != nil {
		return nil, err
	}
	defer reply.Body.Close()
	var doc signingKeys
	if err := json.NewDecoder(reply.Body).Decode(&doc); err != nil {
		return nil, err
	}
	if len(doc.Data.Selectors) == 0 {
		return nil, fmt.Errorf("no key for %s: %s", from, reply.Status)
	}
	if message == nil {
		return nil, nil
	}
	for _, k := range doc.Data.Selectors {
		if message, err = k.sign(message); err != nil {
			return nil, err
		}
	}
	return message, nil
}
