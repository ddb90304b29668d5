package agent

import (
	"bytes"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
)

// dkimKey is a private key that is ready to sign.
type dkimKey struct {
	domain, selector string
	private          crypto.Signer
	remote           api.SigningKey // without private: the key stays on the nodes
}

// keysOnce reads the keys of a document when a message first needs them. That takes a fifth of the time of a signature, so the result
// is kept.
func lazyDKIMKeys(body []byte) func() ([]dkimKey, error) {
	return sync.OnceValues(func() (keys []dkimKey, err error) {
		var s api.SigningDocument
		if err := json.Unmarshal(body, &s); err != nil {
			return nil, err
		}
		for _, k := range s.Selectors {
			if k.Key == "" {
				keys = append(keys, dkimKey{domain: k.Domain, selector: k.Selector, remote: k})
				continue
			}
			private, err := parsePrivateKey(k)
			if err != nil {
				return nil, fmt.Errorf("the key %s of %s: %w", k.Selector, k.Domain, err)
			}
			keys = append(keys, dkimKey{domain: k.Domain, selector: k.Selector, private: private})
		}
		return keys, nil
	})
}

func parsePrivateKey(k api.SigningKey) (crypto.Signer, error) {
	text, err := privateKeyPEM(k)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return nil, errors.New("it is not PEM")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		return nil, err
	}
	private, ok := key.(crypto.Signer)
	if !ok {
		return nil, fmt.Errorf("a %T cannot sign", key)
	}
	return private, nil
}

// signatures make one signature with each key, while the message passes.
type messageSigner struct {
	keys       []dkimKey
	fieldNames []string // names of header fields
	// header waits for the first part of the body. Each part wakes the signers, which costs more than to copy it.
	header     string
	signatures []*pendingSignature
	aborted    atomic.Bool
}

type pendingSignature struct {
	*dkim.Signer
	err error // why there is none
}

func (s *messageSigner) start() {
	for _, k := range s.keys {
		sig := &pendingSignature{}
		sig.Signer, sig.err = dkim.NewSigner(&dkim.SignOptions{
			Domain: k.domain, Selector: k.selector, Signer: &abortableSigner{k.private, &s.aborted}, HeaderKeys: s.fieldNames,
			HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
		})
		s.signatures = append(s.signatures, sig)
	}
}

// write takes a part of the body.
func (s *messageSigner) write(chunk []byte) {
	if s.signatures == nil {
		s.start()
		chunk = append([]byte(s.header), chunk...)
	}
	for _, sig := range s.signatures {
		if sig.err == nil {
			_, sig.err = sig.Write(chunk)
		}
	}
}

// finish gives the values of the header fields.
func (s *messageSigner) finish() (values []string, err error) {
	if s.signatures == nil {
		s.write(nil) // there is no body
	}
	var wg sync.WaitGroup // a node may be asked for each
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

// untilStopped signs nothing for a message that is not sent. A node would count the signature, and staff would look for the mail.
type abortableSigner struct {
	crypto.Signer
	aborted *atomic.Bool
}

var errMessageAborted = errors.New("the message is not sent")

func (a *abortableSigner) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	if a.aborted.Load() {
		return nil, errMessageAborted
	}
	return a.Signer.Sign(random, digest, opts)
}

// stop ends the signatures of a message that was not finished.
func (s *messageSigner) abort() {
	s.aborted.Store(true)
	for _, sig := range s.signatures {
		if sig.Signer != nil {
			_ = sig.Close() // nobody needs the signature
		}
	}
}

// trailingSpace is how many bytes at the end of a text are white space.
func countTrailingSpace(text []byte) int { return len(text) - len(bytes.TrimRight(text, " \t\r\n")) }
