package agent

import (
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
)

// A dkimKey is a parsed DKIM key that is ready to sign.
type dkimKey struct {
	domain, selector string
	private          crypto.Signer
	remoteKey        *api.SigningKey // describes the key if its private half stays on the nodes
	isUnverifiable   bool            // see [api.SigningDocument.Unverifiable]
}

// parseDKIMKeys returns the keys in doc.
func parseDKIMKeys(doc api.SigningDocument) (keys []dkimKey, err error) {
	for _, k := range doc.Selectors {
		key := dkimKey{domain: k.Domain, selector: k.Selector, isUnverifiable: doc.Unverifiable}
		if k.PrivateKey == "" && k.CompactKey == "" {
			key.remoteKey = &k
		} else if key.private, err = ParsePrivateKey(k); err != nil {
			return nil, fmt.Errorf("parsing key %s of %s: %w", k.Selector, k.Domain, err)
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// ParsePrivateKey returns the private key that a node delivered in k.
func ParsePrivateKey(k api.SigningKey) (crypto.Signer, error) {
	if !hasPEM(k) {
		pair, err := expandKey(k)
		if err != nil {
			return nil, err
		}
		return pair.Signer(), nil
	}
	block, _ := pem.Decode([]byte(k.PrivateKey))
	if block == nil {
		return nil, errors.New("no PEM block found")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	private, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("key of type %T cannot sign", key)
	}
	return private, nil
}

// A messageSigner computes one DKIM signature per key while a message streams through it.
type messageSigner struct {
	keys       []dkimKey
	fieldNames []string  // names of the header fields to sign
	expiration time.Time // the x= tag, or zero for none
	// pendingHeader is held back and written with the first body chunk. Each write wakes the
	// signing goroutines, which costs more than the copy.
	pendingHeader string
	signatures    []*pendingSignature
	aborted       atomic.Bool
}

type pendingSignature struct {
	*dkim.Signer
	err error // the first error, after which the signature is abandoned
}

func (s *messageSigner) start() {
	for _, k := range s.keys {
		sig := &pendingSignature{}
		sig.Signer, sig.err = dkim.NewSigner(&dkim.SignOptions{
			Domain:                 k.domain,
			Selector:               k.selector,
			Signer:                 &abortableSigner{k.private, &s.aborted},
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
		chunk = append([]byte(s.pendingHeader), chunk...)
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
	var wg sync.WaitGroup // each signature may need a request to a node
	for _, sig := range s.signatures {
		if sig.err == nil {
			wg.Go(func() { sig.err = sig.Close() })
		}
	}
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

// An abortableSigner refuses to sign once its message has been aborted. A node would otherwise
// count the signature against the token's limit.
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
