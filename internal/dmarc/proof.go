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
	"golang.org/x/net/publicsuffix"

	"authd/api"
	"authd/internal/dkimdiag"
)

// maxSignatures is how many signatures of a message are checked. Each costs a question to DNS.
const maxSignatures = 4

// once asks DNS once for each name: a message may have several signatures with one key.
func memoizeLookup(lookup LookupTXT) LookupTXT {
	type answer struct {
		texts []string
		err   error
	}
	var mu sync.Mutex // guards known. The signatures of a message are checked at the same time
	cache := map[string]answer{}
	return func(ctx context.Context, name string) ([]string, error) {
		mu.Lock()
		defer mu.Unlock()
		entry, ok := cache[name]
		if !ok {
			entry.texts, entry.err = lookup(ctx, name)
			cache[name] = entry
		}
		return entry.texts, entry.err
	}
}

// AskKeys asks DNS for the keys that can prove who sent a message. The result knows these answers, and asks nobody.
func PrefetchKeys(ctx context.Context, raw []byte, lookup LookupTXT) LookupTXT {
	var mu sync.Mutex // guards names. The signatures of a message are checked at the same time
	var names []string
	authenticateMessage(ctx, dkimdiag.HeaderSection(dkimdiag.StripMboxFromLine(raw)), func(_ context.Context, name string) ([]string, error) {
		mu.Lock()
		defer mu.Unlock()
		names = append(names, name)
		return nil, errNotPrefetched // so nothing is checked yet: that takes more time than all else
	})
	sealed := false
	keys := memoizeLookup(func(ctx context.Context, name string) ([]string, error) {
		if sealed {
			return nil, errNotPrefetched
		}
		texts, err := lookup(ctx, name)
		if slices.ContainsFunc(texts, func(text string) bool { return len(text) > maxKeyRecordLen }) {
			return nil, errors.New("it has more than 4096 bits")
		}
		return texts, err
	})
	for _, name := range names {
		_, _ = keys(ctx, name) // it is remembered
	}
	sealed = true
	return keys
}

var errNotPrefetched = errors.New("DNS was not asked for it")

// Prove says who sent the message with a report, and whether that is true.
func Authenticate(ctx context.Context, raw []byte, lookup LookupTXT) api.ReportSender {
	if detectFormat(raw) != formatUnknown {
		return api.ReportSender{Reason: "this is only the file. The signature is in the message with which it came"}
	}
	return authenticateMessage(ctx, dkimdiag.StripMboxFromLine(raw), lookup)
}

// prove says who sent a message, and whether that is true: it has a valid DKIM signature that aligns with its From: header. RFC
// 9990 demands that of messages with reports.
//
// Trust the whole address, and not its domain: users of a mail provider can send mail with a valid signature of the provider, and write
// into it what they like.
func authenticateMessage(ctx context.Context, raw []byte, lookup LookupTXT) api.ReportSender {
	if dkimdiag.TooCostlyToVerify(raw) {
		return api.ReportSender{Reason: "the message has very long headers, very many, or thousands of empty lines. So its signatures are not checked"}
	}
	message, err := mail.ReadMessage(bytes.NewReader(dkimdiag.HeaderSection(raw)))
	if err != nil {
		return api.ReportSender{Reason: "it is not a message: " + dkimdiag.ErrorText(err)}
	}
	address, err := dkimdiag.FromAddress(message.Header)
	if err != nil {
		return api.ReportSender{Reason: err.Error()}
	}
	sender := api.ReportSender{Address: address}
	domain := address[strings.LastIndexByte(address, '@')+1:]
	verifications, err := dkim.VerifyWithOptions(bytes.NewReader(raw), &dkim.VerifyOptions{
		LookupTXT: func(name string) ([]string, error) {
			if _, signer, _ := strings.Cut(name, "._domainkey."); !isRelaxedAligned(signer, domain) {
				return nil, errors.New("it proves nothing")
			}
			return lookup(ctx, name)
		},
		MaxVerifications: maxSignatures,
	})
	if err != nil && !errors.Is(err, dkim.ErrTooManySignatures) {
		sender.Reason = "its signatures cannot be checked: " + dkimdiag.ErrorText(err)
		return sender
	}
	sender.Reason = "it has no DKIM signature of " + domain
	for _, signature := range verifications {
		if !isRelaxedAligned(signature.Domain, domain) {
			continue
		}
		if signature.Err == nil {
			return api.ReportSender{Address: address, Authenticated: true}
		}
		sender.Reason = fmt.Sprintf("its DKIM signature of %s is not valid: %s", dkimdiag.Sanitize(signature.Domain), dkimdiag.ErrorText(signature.Err))
		sender.Retryable = sender.Retryable || dkim.IsTempFail(signature.Err)
	}
	return sender
}

// maxKey bounds a key's record, in bytes: enough for 4096 bits, and others take long.
const maxKeyRecordLen = 1000

// aligned says whether two domains are of the same organisation.
func isRelaxedAligned(signer, from string) bool {
	signer = strings.ToLower(signer)
	if signer == from {
		return true
	}
	signerOrg, signerErr := publicsuffix.EffectiveTLDPlusOne(signer)
	fromOrg, fromErr := publicsuffix.EffectiveTLDPlusOne(from)
	return signerErr == nil && fromErr == nil && signerOrg == fromOrg
}
