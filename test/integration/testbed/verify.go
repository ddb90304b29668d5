package testbed

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/test/testnet"
)

// A Library is an implementation of DKIM that shares no code with authd's signers. Libraries can be
// combined with the operator |.
type Library int

const (
	Msgauth Library = 1 << iota // go-msgauth
	DKIMPy                      // Debian's python3-dkim
)

// python is the interpreter for which Debian installs dkimpy and pyspf.
const python = "/usr/bin/python3"

// ErrBadSignature means that a message's first signature does not match the published key. Other
// errors, such as NXDOMAIN or a dead verifier, do not prove that.
var ErrBadSignature = errors.New("the first signature does not match its key")

// A Verifier verifies DKIM signatures as a receiver does. It is safe for concurrent use.
type Verifier struct {
	// OnTemporaryError, if not nil, is told afterward if dkimpy had to ask the resolver again for a
	// key. A receiver would have deferred the message. It must be set before the first use.
	OnTemporaryError func(message []byte, reason string)

	libraries Library
	lookup    func(name string) ([]string, error) // nil for the lab's resolver

	mu       sync.Mutex // guards the pipes to dkimpy
	requests io.WriteCloser
	replies  *json.Decoder
}

// NewVerifier returns a verifier that uses the given libraries, and works until the test ends.
//
// It gets the TXT records of a key from lookup. If lookup is nil, it asks the lab's resolver, and
// asks again while no name server is reachable (RFC 6376, section 6.1.2).
func NewVerifier(t testing.TB, libraries Library, lookup func(name string) ([]string, error)) *Verifier {
	t.Helper()
	v := &Verifier{libraries: libraries, lookup: lookup}
	if libraries&DKIMPy == 0 {
		return v
	}
	testnet.RequirePrograms(t, python, "/usr/lib/python3/dist-packages/dkim/__init__.py")
	cmd := exec.Command(python, "-c", dkimpyScript, resolverIP)
	cmd.Stderr = os.Stderr
	var err error
	if v.requests, err = cmd.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	replies, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	v.replies = json.NewDecoder(replies)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		v.requests.Close()
		_ = cmd.Wait() // Verify has reported any failure
	})
	return v
}

// Verify returns the domain (d=) of each signature that all libraries accept. It returns an error
// unless the message is signed, and they accept all of its signatures.
func (v *Verifier) Verify(message []byte) (signers []string, err error) {
	switch v.libraries {
	case Msgauth:
		return v.verifyWithMsgauth(message)
	case DKIMPy:
		return v.verifyWithDKIMPy(message)
	}
	signers, err = v.verifyWithMsgauth(message)
	confirmed, dkimpyErr := v.verifyWithDKIMPy(message)
	signers = slices.DeleteFunc(signers, func(domain string) bool { return !slices.Contains(confirmed, domain) })
	return signers, errors.Join(err, dkimpyErr)
}

// VerifyOnlySignature covers the most common use of a [Verifier]. It returns an error unless the
// message has exactly one signature, which both libraries accept at the first attempt, with the key
// from the lab's resolver. The error begins with desc.
func VerifyOnlySignature(t testing.TB, desc string, message []byte) error {
	t.Helper()
	v := NewVerifier(t, Msgauth|DKIMPy, LookupTXT)
	defer v.requests.Close()
	signers, err := v.Verify(message)
	if err != nil {
		return fmt.Errorf("%s: %w", desc, err)
	}
	if len(signers) != 1 {
		return fmt.Errorf("%s: signed by %q, want one signature", desc, signers)
	}
	return nil
}

// CheckOversigned returns an error unless all signatures of message are valid, and all of them fail
// after an attacker adds one of the fields that a reader sees (RFC 6376, section 8.15). A signer may
// treat absent fields differently, so callers should check a message with them and one without.
func (v *Verifier) CheckOversigned(message []byte) error {
	// Verifiers pick fields from the bottom, so an attacker adds them at the top.
	prepend := func(field string) []byte { return append([]byte(field+"\r\n"), message...) }
	if _, err := v.Verify(prepend("Received: by relay.example")); err != nil {
		return fmt.Errorf("verify the honest message: %w", err)
	}
	var errs error
	for _, field := range []string{
		"From: ceo@bank.example",
		"Reply-To: thief@spam.example",
		"Subject: You have won",
		"To: victim@receiver.example",
		"Cc: victim@receiver.example",
		"Content-Type: text/html",
	} {
		// dkimpy rejects a second From even if the signature allows it, so it cannot judge this.
		signers, err := v.verifyWithMsgauth(prepend(field))
		if len(signers) > 0 || !errors.Is(err, ErrBadSignature) {
			errs = errors.Join(errs, fmt.Errorf("with %q added: signed by %q (error: %v), want only bad signatures",
				field, signers, err))
		}
	}
	return errs
}

func (v *Verifier) verifyWithMsgauth(message []byte) (signers []string, err error) {
	options := &dkim.VerifyOptions{LookupTXT: v.lookup}
	deadline := time.Now()
	if v.lookup == nil {
		options.LookupTXT = LookupTXT
		deadline = deadline.Add(2 * Timeout) // outlast two consecutive outages of the nodes
	}
	isTemporary := func(r *dkim.Verification) bool { return dkim.IsTempFail(r.Err) }
	results, err := dkim.VerifyWithOptions(bytes.NewReader(message), options)
	for slices.ContainsFunc(results, isTemporary) && time.Now().Before(deadline) {
		time.Sleep(500 * time.Millisecond)
		results, err = dkim.VerifyWithOptions(bytes.NewReader(message), options)
	}
	if err != nil {
		return nil, fmt.Errorf("go-msgauth: %w", err)
	}
	if len(results) == 0 {
		return nil, errors.New("go-msgauth: the message is not signed")
	}
	for i, r := range results {
		switch {
		case r.Err == nil:
			signers = append(signers, r.Domain)
		case i == 0 && !dkim.IsTempFail(r.Err) && !dkim.IsPermFail(r.Err):
			err = fmt.Errorf("go-msgauth: %w: %w", ErrBadSignature, r.Err)
		default:
			err = errors.Join(err, fmt.Errorf("go-msgauth: signature by %s: %w", r.Domain, r.Err))
		}
	}
	return signers, err
}

// dkimpyScript reads one request from each line, and replies with the result of each signature. Its
// argument is the resolver, which it asks unless the request has the keys.
const dkimpyScript = `
import base64, json, sys, time, dkim, dns.resolver
resolver = dns.resolver.Resolver(configure=False)
resolver.nameservers = [sys.argv[1]]
temporary = {}
def txt(name, timeout=5):
    if request["Keys"] is not None:
        return request["Keys"][name.decode().rstrip(".")].encode()
    end = time.time() + 120
    while True:
        try:
            return b"".join(resolver.resolve(name.decode("ascii"), "TXT", lifetime=timeout)[0].strings)
        except (dns.resolver.NoNameservers, dns.resolver.Timeout) as e:
            temporary.setdefault("TemporaryError", f"the key lookup failed with {type(e).__name__}\n{e}")
            if time.time() > end:
                raise
            time.sleep(0.5)
def verify(message, i):
    temporary.clear()
    try:
        return {"IsValid": True, "Domain": message.domain.decode()} if message.verify(i, dnsfunc=txt) else {}
    except Exception as e:
        return {"Exception": repr(e)}
while line := sys.stdin.readline():
    request = json.loads(line)
    try:
        message = dkim.DKIM(base64.b64decode(request["Message"] or ""))
        count = sum(name.lower() == b"dkim-signature" for name, _ in message.headers)
        results = [verify(message, i) | temporary for i in range(count)]
    except Exception as e:
        results = [{"Exception": repr(e)}]
    print(json.dumps(results), flush=True)
`

func (v *Verifier) verifyWithDKIMPy(message []byte) (signers []string, err error) {
	var keys map[string]string
	if v.lookup != nil {
		keys = map[string]string{}
		for _, keyName := range keyNames(message) {
			name := strings.Replace(keyName, ".", "._domainkey.", 1)
			if texts, err := v.lookup(name); err == nil && len(texts) == 1 { // otherwise the script reports it
				keys[name] = texts[0]
			}
		}
	}
	var results []struct {
		IsValid           bool
		Domain, Exception string
		TemporaryError    string
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := json.NewEncoder(v.requests).Encode(map[string]any{"Message": message, "Keys": keys}); err != nil {
		return nil, fmt.Errorf("write to dkimpy: %w", err)
	}
	if err := v.replies.Decode(&results); err != nil {
		return nil, fmt.Errorf("read from dkimpy: %w", err)
	}
	if len(results) == 0 {
		return nil, errors.New("dkimpy: the message is not signed")
	}
	for i, r := range results {
		if r.TemporaryError != "" && v.OnTemporaryError != nil {
			v.OnTemporaryError(message, r.TemporaryError)
		}
		switch {
		case r.IsValid:
			signers = append(signers, r.Domain)
		case i == 0 && r.Exception == "":
			err = fmt.Errorf("dkimpy: %w", ErrBadSignature)
		default:
			err = errors.Join(err, fmt.Errorf("dkimpy: signature %d: %s", i, cmp.Or(r.Exception, "it is invalid")))
		}
	}
	return signers, err
}

// pyspfScript prints pyspf's result. Its arguments are the resolver, the client address and the
// MAIL FROM address.
const pyspfScript = `
import sys, dns.resolver, spf
dns.resolver.default_resolver = dns.resolver.Resolver(configure=False)
dns.resolver.default_resolver.nameservers = [sys.argv[1]]
print(spf.check2(i=sys.argv[2], s=sys.argv[3], h="mx.platform.example")[0])
`

// CheckSPF returns pyspf's result, such as "pass", for mail that a client at the given IP address
// sends with an envelope sender. It asks the lab's resolver.
func CheckSPF(t testing.TB, client, mailFrom string) string {
	t.Helper()
	out, err := exec.Command(python, "-c", pyspfScript, resolverIP, client, mailFrom).CombinedOutput()
	if err != nil {
		t.Fatalf("pyspf: %v\n%s", err, out)
	}
	return strings.TrimSpace(string(out))
}

// mailDMARCScript prints Mail::DMARC's result for the message on its standard input, whose signatures
// Mail::DKIM verifies. Its argument is the resolver. Mail::DMARC refuses a name whose top-level domain
// is not on the public suffix list, so the script adds the two that are reserved for tests.
const mailDMARCScript = `
use Mail::DKIM::Verifier; use Mail::DMARC::PurePerl;
$ENV{RES_NAMESERVERS} = shift;
Mail::DMARC::PurePerl->new->get_public_suffix_list->{$_} = 1 for qw(example test);
my $dkim = Mail::DKIM::Verifier->new;
$dkim->load(STDIN);
print Mail::DMARC::PurePerl->new(header_from => $dkim->message_originator->host, dkim => $dkim,
    spf => [{domain => "unaligned.test", scope => "mfrom", result => "fail"}])->validate->result;
`

// CheckDMARC returns Mail::DMARC's result, such as "pass", for a message that fails SPF, as it does
// after a forwarder. It asks the lab's resolver.
func CheckDMARC(t testing.TB, message []byte) string {
	t.Helper()
	cmd := exec.Command("perl", "-e", mailDMARCScript, resolverIP)
	cmd.Stdin = bytes.NewReader(message)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("Mail::DMARC: %v", err)
	}
	return string(out)
}
