package signer

import (
	"crypto"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/internal/agent/keystore"
)

// A messageSigner computes one DKIM signature per key while a message streams through it.
type messageSigner struct {
	keys       []keystore.ParsedKey
	fieldNames []string  // names of the header fields to sign
	expiration time.Time // the x= tag, or zero for none
	// pendingHeader is held back and written with the first body chunk. Each write wakes the
	// signing goroutines, which costs more than the copy.
	pendingHeader []byte
	signatures    []*pendingSignature
	aborted       atomic.Bool
}

type pendingSignature struct {
	*dkim.Signer
	err error // the first error, after which the signature is abandoned
}

func (p *pendingSignature) finish() {
	if p.err == nil {
		p.err = p.Close()
	}
}

func (s *messageSigner) start() {
	for _, k := range s.keys {
		sig := &pendingSignature{}
		sig.Signer, sig.err = dkim.NewSigner(&dkim.SignOptions{
			Domain:                 k.Domain,
			Selector:               k.Selector,
			Signer:                 &abortableSigner{k.Signer, &s.aborted},
			HeaderKeys:             s.fieldNames,
			Expiration:             s.expiration,
			HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
		})
		s.signatures = append(s.signatures, sig)
	}
}

// write adds a chunk of the body to all signatures.
func (s *messageSigner) write(chunk []byte) {
	if s.signatures == nil {
		s.start()
		chunk = append(s.pendingHeader, chunk...)
		s.pendingHeader = nil
	}
	for _, sig := range s.signatures {
		if sig.err == nil {
			_, sig.err = sig.Write(chunk)
		}
	}
}

// finish completes the signatures and returns the values of the DKIM-Signature header fields.
func (s *messageSigner) finish() (values []string, err error) {
	if s.signatures == nil {
		s.write(nil) // the message has no body
	}
	// Each signature may need a request to a node, so they run side by side. Most messages have only one.
	var wg sync.WaitGroup
	for _, sig := range s.signatures[1:] {
		wg.Go(sig.finish)
	}
	s.signatures[0].finish()
	wg.Wait()
	for _, sig := range s.signatures {
		if sig.err != nil {
			return nil, sig.err
		}
		_, value, _ := strings.Cut(strings.TrimSpace(sig.Signature()), ": ")
		values = append(values, value)
	}
	return values, nil
}

// An abortableSigner is a [crypto.Signer] that refuses to sign once its message has been aborted.
// If the private key stays on the nodes, a node would otherwise compute a useless signature, and
// count it against the token's rate limit.
type abortableSigner struct {
	crypto.Signer
	aborted *atomic.Bool
}

var errMessageAborted = errors.New("message was aborted")

func (a *abortableSigner) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if a.aborted.Load() {
		return nil, errMessageAborted
	}
	return a.Signer.Sign(random, digest, opts)
}

// abort releases the signatures of an unfinished message.
func (s *messageSigner) abort() {
	s.aborted.Store(true)
	for _, sig := range s.signatures {
		if sig.Signer != nil {
			_ = sig.Close() // the signature is discarded
		}
	}
}
