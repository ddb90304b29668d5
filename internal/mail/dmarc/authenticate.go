package dmarc

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/mail"
	"slices"
	"strings"
	"sync"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
	"authd/internal/mail/dkimdiag"
)

// maxSignatures limits the DKIM signatures that are verified per message. Each needs a DNS query.
const maxSignatures = 4

// PrefetchKeys looks up the DKIM keys that could authenticate the message raw. It returns a
// LookupTXT that serves those results and sends no further queries.
func PrefetchKeys(ctx context.Context, raw []byte, lookup LookupTXT) LookupTXT {
	var mu sync.Mutex // guards names; signatures are verified concurrently
	var names []string
	header := dkimdiag.HeaderSection(dkimdiag.StripMboxFromLine(raw))
	authenticateMessage(ctx, header, func(_ context.Context, name string) ([]string, error) {
		mu.Lock()
		defer mu.Unlock()
		names = append(names, name)
		return nil, errNotPrefetched // skip the expensive verification for now
	})
	type answer struct {
		texts []string
		err   error
	}
	answers := map[string]answer{}
	for _, name := range names {
		if _, ok := answers[name]; ok {
			continue // several signatures may use the same key
		}
		texts, err := lookup(ctx, name)
		if slices.ContainsFunc(texts, func(text string) bool { return len(text) > maxKeyRecordLen }) {
			texts, err = nil, errors.New("key is longer than 4096 bits")
		}
		answers[name] = answer{texts, err}
	}
	return func(_ context.Context, name string) ([]string, error) {
		if a, ok := answers[name]; ok {
			return a.texts, a.err
		}
		return nil, errNotPrefetched
	}
}

var errNotPrefetched = errors.New("key was not prefetched")

// Authenticate returns the sender of the message raw and whether a valid DKIM signature
// authenticates it. A bare report file, without its message, is never authenticated.
func Authenticate(ctx context.Context, raw []byte, lookup LookupTXT) api.DMARCReportSender {
	if detectFormat(raw) != formatUnknown {
		return api.DMARCReportSender{
			AuthFailureReason: "the report is a bare file; submit the whole email message, " +
				"which carries the DKIM signature",
		}
	}
	return authenticateMessage(ctx, dkimdiag.StripMboxFromLine(raw), lookup)
}

// authenticateMessage returns the sender of a message and whether the message has a valid DKIM
// signature that is aligned with its Author Domain, as RFC 9990 requires for reports.
//
// Callers must trust the whole address, not just its domain: any user of a mailbox provider can
// send arbitrary content with that provider's valid signature.
func authenticateMessage(ctx context.Context, raw []byte, lookup LookupTXT) api.DMARCReportSender {
	if dkimdiag.TooCostlyToVerify(raw) {
		return api.DMARCReportSender{
			AuthFailureReason: "the message's signatures were not checked, because it has too many headers, " +
				"oversized headers or thousands of empty lines",
		}
	}
	message, err := mail.ReadMessage(bytes.NewReader(dkimdiag.HeaderSection(raw)))
	if err != nil {
		return api.DMARCReportSender{AuthFailureReason: "invalid email message: " + dkimdiag.SanitizedErrorText(err)}
	}
	address, err := dkimdiag.FromAddress(message.Header)
	if err != nil {
		return api.DMARCReportSender{AuthFailureReason: err.Error()}
	}
	sender := api.DMARCReportSender{Address: address}
	domain := address[strings.LastIndexByte(address, '@')+1:]
	verifications, err := dkim.VerifyWithOptions(bytes.NewReader(raw), &dkim.VerifyOptions{
		LookupTXT: func(name string) ([]string, error) {
			if _, signer, _ := strings.Cut(name, "._domainkey."); !isRelaxedAligned(signer, domain) {
				return nil, errors.New("signing domain is not aligned")
			}
			return lookup(ctx, name)
		},
		MaxVerifications: maxSignatures,
	})
	if err != nil && !errors.Is(err, dkim.ErrTooManySignatures) {
		sender.AuthFailureReason = "the message's signatures cannot be checked: " + dkimdiag.SanitizedErrorText(err)
		return sender
	}
	sender.AuthFailureReason = "the message has no DKIM signature from " + domain
	for _, signature := range verifications {
		if !isRelaxedAligned(signature.Domain, domain) {
			continue
		}
		if signature.Err == nil {
			return api.DMARCReportSender{Address: address, Authenticated: true}
		}
		sender.AuthFailureReason = fmt.Sprintf("the message's DKIM signature from %s is not valid: %s",
			dkimdiag.Sanitize(signature.Domain), dkimdiag.SanitizedErrorText(signature.Err))
		sender.AuthRetryable = sender.AuthRetryable || dkim.IsTempFail(signature.Err)
	}
	return sender
}

// maxKeyRecordLen limits the size of a key record in bytes. It allows 4096-bit keys; larger ones
// are slow to verify.
const maxKeyRecordLen = 1000

// isRelaxedAligned reports whether two domains have the same Organizational Domain, according to
// the public suffix list.
func isRelaxedAligned(signer, from string) bool {
	return dkimdiag.OrganizationalDomain(strings.ToLower(signer)) == dkimdiag.OrganizationalDomain(from)
}
