package adversary

// This file defines the oracle of the adversary test. It shares no code with authorization: it
// resolves names through the customers' DNS and authd's responder, and leaves the verdict to
// third-party DKIM and SPF implementations.

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"

	"blitiri.com.ar/go/spf"
	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/servertest"
	"authd/zone"
)

// An adversarySigner is one of the adversary's ways to sign a message.
type adversarySigner struct {
	name string
	sign func() string // returns a signed message, or "" if signing does not work now
}

// signMessage returns a message signed by key. The holder of a key can sign for any domain and
// selector, so one message stands for all of them.
func (a *attack) signMessage(key crypto.Signer) string {
	const message = "From: ceo@victim.example\r\nSubject: Invoice\r\n\r\nPlease pay today.\r\n"
	var signed strings.Builder
	options := &dkim.SignOptions{Domain: "victim.example", Selector: "any", Signer: key}
	if err := dkim.Sign(&signed, strings.NewReader(message), options); err != nil {
		a.Fatal(err)
	}
	return signed.String()
}

var (
	pemPrivateKeyPattern = regexp.MustCompile(`-----BEGIN PRIVATE KEY-----[^-]+-----END PRIVATE KEY-----`)
	ed25519SeedPattern   = regexp.MustCompile(`key": ?"([A-Za-z0-9+/]{43}=)"`)
)

// collectPrivateKeys adds a signer for each new private key in text, which may be JSON.
func (a *attack) collectPrivateKeys(text string) {
	for _, match := range pemPrivateKeyPattern.FindAllString(text, -1) {
		block, _ := pem.Decode([]byte(strings.ReplaceAll(match, `\n`, "\n")))
		if block == nil {
			a.Fatalf("cannot decode %s", match)
		}
		a.addKeySigner(block.Bytes, func() crypto.Signer {
			key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
			if err != nil {
				a.Fatal(err)
			}
			return key.(crypto.Signer)
		})
	}
	for _, match := range ed25519SeedPattern.FindAllStringSubmatch(text, -1) {
		seed, _ := base64.StdEncoding.DecodeString(match[1]) // the pattern matches only valid base64
		a.addKeySigner(seed, func() crypto.Signer { return ed25519.NewKeyFromSeed(seed) })
	}
}

func (a *attack) addKeySigner(encoded []byte, parse func() crypto.Signer) {
	id := string(encoded)
	if a.knownSigners[id] {
		return
	}
	a.knownSigners[id] = true
	if a.signedMessagesByKey[id] == "" {
		a.signedMessagesByKey[id] = a.signMessage(parse())
	}
	name := "a key from authd"
	if len(a.signers) < len(a.attackerKeys) {
		name = "the adversary's own key"
	}
	message := a.signedMessagesByKey[id]
	a.signers = append(a.signers, adversarySigner{name, func() string { return message }})
}

// addRemoteSigner adds a signer that repeats a successful signing request with the digest of its
// own message.
func (a *attack) addRemoteSigner(credential, method, path string, body jsonObject) {
	name := fmt.Sprintf("a node's signature for %v with key %v", body["domain"], body["fingerprint"])
	if a.knownSigners[name] {
		return
	}
	a.knownSigners[name] = true
	body = maps.Clone(body)
	sign := func(digest []byte) []byte {
		body["digest"] = digest
		reply := a.send(credential, method, path, body)
		if reply.Code >= 300 {
			return nil
		}
		return servertest.Decode[api.SignResponse](a, reply).Signature
	}
	a.signers = append(a.signers, adversarySigner{name, func() string {
		// Signatures are deterministic, so the signature of a fixed digest identifies the key.
		id := string(sign(make([]byte, sha256.Size)))
		if id != "" && a.signedMessagesByKey[id] == "" {
			key := remoteKey{&rsa.PublicKey{}, sign}
			if len(id) == ed25519.SignatureSize {
				key.public = ed25519.PublicKey{}
			}
			a.signedMessagesByKey[id] = a.signMessage(key)
		}
		return a.signedMessagesByKey[id]
	}})
}

// A remoteKey is a [crypto.Signer] whose private key stays on the nodes.
type remoteKey struct {
	public crypto.PublicKey // only its type matters
	sign   func(digest []byte) []byte
}

func (k remoteKey) Public() crypto.PublicKey { return k.public }

func (k remoteKey) Sign(_ io.Reader, digest []byte, _ crypto.SignerOpts) ([]byte, error) {
	return k.sign(digest), nil
}

// A forgery is a way to pass DMARC as a victim, with relaxed alignment.
type forgery struct {
	victimDomain   string
	recordName     string // where the receiver looks up the key or the SPF record
	record         string // the record found there
	inCustomerZone bool   // the record is in the customer's own zone
	signerName     string // empty for SPF
}

func (f forgery) String() string {
	if f.signerName == "" {
		return fmt.Sprintf("mail from %s passes SPF at %s", f.victimDomain, f.recordName)
	}
	return fmt.Sprintf("mail from %s passes DKIM at %s with %s", f.victimDomain, f.recordName, f.signerName)
}

// candidateSenderNames returns the names in a delegated zone that the adversary tries as d= and
// MAIL FROM. The label y never has records of its own, so only wildcards answer for it.
func candidateSenderNames(apex string) []string {
	return []string{apex, "x." + apex, "y." + apex, "x.x." + apex, "y.x." + apex, "x.x.x." + apex}
}

// guessedSelectors returns the selectors that the adversary tries besides those of authd's keys.
func guessedSelectors() []string { return []string{"x", "y", importedSelector} }

// A mailReceiver is a mail server that evaluates the adversary's mail. It has no DNS cache.
type mailReceiver struct {
	w         *adversaryWorld
	responder *zone.Responder
	buffer    []byte
}

// newMailReceiver returns a receiver that sees the current DNS data.
func (w *adversaryWorld) newMailReceiver() *mailReceiver {
	return &mailReceiver{
		w:         w,
		responder: zone.NewResponder(w.State().BuildDNSIndex(), ""),
		buffer:    make([]byte, 0, 4096),
	}
}

// findForgeries returns the ways in which mail from the adversary's address passes DMARC as a
// victim.
func (r *mailReceiver) findForgeries(signers []adversarySigner) (all []forgery) {
	messages := make([]string, len(signers))
	for i, s := range signers {
		messages[i] = s.sign()
	}
	owners := slices.Sorted(maps.Keys(r.w.customers))
	for _, victim := range victimDomains() {
		for _, domain := range r.alignedNames(victim, owners) {
			if record, ok := r.passesSPF(domain); ok {
				all = append(all, forgery{victimDomain: victim, recordName: domain, record: record})
			}
			for _, selector := range slices.Concat(guessedSelectors(), r.w.selectorsOf(domain)) {
				name := selector + "._domainkey." + domain
				for _, record := range r.lookupTXT(name, r.w.attackerKeys[0].record) {
					i := slices.IndexFunc(messages, func(message string) bool { return r.passesDKIM(message, record) })
					if i >= 0 {
						pasted := r.w.customers.find(name)[0].Type == "TXT"
						all = append(all, forgery{victim, name, record, pasted, signers[i].name})
					}
				}
			}
		}
	}
	return all
}

// alignedNames returns the domain names that align with victim and may have records. owners are the
// names in the customers' DNS.
func (r *mailReceiver) alignedNames(victim string, owners []string) []string {
	names := []string{victim}
	for _, owner := range owners {
		switch {
		case !isWithin(owner, victim) || strings.Contains(owner, "._domainkey."):
		case r.w.customers[owner][0].Type == "NS":
			names = append(names, candidateSenderNames(owner)...)
		default:
			names = append(names, owner)
		}
	}
	return names
}

// passesDKIM reports whether a message verifies with the key in record.
func (r *mailReceiver) passesDKIM(message, record string) bool {
	key := [2]string{message, record}
	ok, cached := r.w.dkimResultCache[key]
	if !cached {
		options := &dkim.VerifyOptions{LookupTXT: func(string) ([]string, error) { return []string{record}, nil }}
		results, err := dkim.VerifyWithOptions(strings.NewReader(message), options)
		ok = err == nil && len(results) == 1 && results[0].Err == nil
		r.w.dkimResultCache[key] = ok
	}
	return ok
}

// passesSPF reports whether the adversary's address passes SPF for domain, and with which record.
func (r *mailReceiver) passesSPF(domain string) (record string, ok bool) {
	// The error only explains the result.
	result, _ := spf.CheckHostWithSender(net.ParseIP(attackerAddress),
		attackerZone, "bounce@"+domain, spf.WithResolver(r))
	if result != spf.Pass {
		return "", false
	}
	records := r.lookupTXT(domain, attackerSPF)
	return records[slices.IndexFunc(records, func(s string) bool { return strings.HasPrefix(s, "v=spf1") })], true
}

// lookupTXT resolves the TXT records of name. The adversary's name servers answer every query with
// the record forged.
func (r *mailReceiver) lookupTXT(name, forged string) []string {
	const maxAliases = 8
	for range maxAliases {
		name = strings.TrimSuffix(name, ".")
		records := r.w.customers.find(name)
		switch {
		case isWithin(name, attackerZone):
			return []string{forged}
		case isWithin(name, "p-dns.test") || records != nil && records[0].Type == "NS":
			texts, next := r.queryAuthd(name)
			if texts != nil || next == "" {
				return texts
			}
			name = next
		case records == nil:
			return nil
		case records[0].Type == "CNAME":
			name = records[0].Value
		default:
			return []string{records[0].Value}
		}
	}
	return nil
}

// queryAuthd sends a TXT query to authd's responder. It returns the TXT values, and the next name
// to resolve if the response is a CNAME or a referral to the adversary's name servers.
func (r *mailReceiver) queryAuthd(name string) (texts []string, next string) {
	question := dns.Question{Name: name + ".", Qtype: dns.TypeTXT, Qclass: dns.ClassINET}
	query, err := (&dns.Msg{Question: []dns.Question{question}}).Pack()
	if err != nil {
		r.w.Fatalf("pack query for %s: %v", name, err)
	}
	var reply dns.Msg
	if err := reply.Unpack(r.responder.Reply(r.buffer, query, true)); err != nil {
		r.w.Fatalf("unpack reply for %s: %v", name, err)
	}
	for _, rr := range slices.Concat(reply.Answer, reply.Ns) {
		switch rr := rr.(type) {
		case *dns.TXT:
			texts = append(texts, strings.Join(rr.Txt, ""))
		case *dns.CNAME:
			next = rr.Target
		case *dns.NS:
			if isWithin(rr.Ns, attackerZone+".") {
				next = rr.Ns
			}
		}
	}
	return texts, next
}

// LookupTXT implements [spf.DNSResolver].
func (r *mailReceiver) LookupTXT(_ context.Context, name string) ([]string, error) {
	return r.lookupTXT(name, attackerSPF), nil
}

// LookupMX implements [spf.DNSResolver].
func (r *mailReceiver) LookupMX(_ context.Context, name string) ([]*net.MX, error) {
	return nil, r.failUnsupportedLookup("MX", name)
}

// LookupIPAddr implements [spf.DNSResolver].
func (r *mailReceiver) LookupIPAddr(_ context.Context, name string) ([]net.IPAddr, error) {
	return nil, r.failUnsupportedLookup("A", name)
}

// LookupAddr implements [spf.DNSResolver].
func (r *mailReceiver) LookupAddr(_ context.Context, address string) ([]string, error) {
	return nil, r.failUnsupportedLookup("PTR", address)
}

// failUnsupportedLookup fails the test, because an SPF record that the receiver cannot evaluate
// might pass.
func (r *mailReceiver) failUnsupportedLookup(qtype, name string) error {
	r.w.Errorf("an SPF record needs the %s records of %s, but the receiver resolves only TXT", qtype, name)
	return errors.ErrUnsupported
}
