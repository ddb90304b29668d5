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
	far              api.SigningKey // without private: the key stays on the nodes
}

// keysOnce reads the keys of a document when a message first needs them. That takes a fifth of the time of a signature, so the result
// is kept.
func keysOnce(body []byte) func() ([]dkimKey, error) {
	return sync.OnceValues(func() (all []dkimKey, err error) {
		var s api.SigningDocument
		if err := json.Unmarshal(body, &s); err != nil {
			return nil, err
		}
		for _, k := range s.Selectors {
			if k.Key == "" {
				all = append(all, dkimKey{domain: k.Domain, selector: k.Selector, far: k})
				continue
			}
			private, err := privateKey(k)
			if err != nil {
				return nil, fmt.Errorf("the key %s of %s: %w", k.Selector, k.Domain, err)
			}
			all = append(all, dkimKey{domain: k.Domain, selector: k.Selector, private: private})
		}
		return all, nil
	})
}

func privateKey(k api.SigningKey) (crypto.Signer, error) {
	text, err := pemOf(k)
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
type signatures struct {
	keys    []dkimKey
	covered []string // names of header fields
	// header waits for the first part of the body. Each part wakes the signers, which costs more than to copy it.
	header  string
	all     []*signature
	stopped atomic.Bool
}

type signature struct {
	*dkim.Signer
	err error // why there is none
}

func (s *signatures) begin() {
	for _, k := range s.keys {
		one := &signature{}
		one.Signer, one.err = dkim.NewSigner(&dkim.SignOptions{
			Domain: k.domain, Selector: k.selector, Signer: &untilStopped{k.private, &s.stopped}, HeaderKeys: s.covered,
			HeaderCanonicalization: dkim.CanonicalizationRelaxed, BodyCanonicalization: dkim.CanonicalizationRelaxed,
		})
		s.all = append(s.all, one)
	}
}

// write takes a part of the body.
func (s *signatures) write(part []byte) {
	if s.all == nil {
		s.begin()
		part = append([]byte(s.header), part...)
	}
	for _, one := range s.all {
		if one.err == nil {
			_, one.err = one.Write(part)
		}
	}
}

// finish gives the values of the header fields.
func (s *signatures) finish() (values []string, err error) {
	if s.all == nil {
		s.write(nil) // there is no body
	}
	var closing sync.WaitGroup // a node may be asked for each
	for _, one := range s.all {
		if one.err == nil {
			closing.Go(func() { one.err = one.Close() })
		}
	}
	closing.Wait()
	for _, one := range s.all {
		if one.err != nil {
			return nil, one.err
		}
		_, value, _ := strings.Cut(strings.TrimSpace(one.Signature()), ": ")
		values = append(values, value)
	}
	return values, nil
}

// untilStopped signs nothing for a message that is not sent. A node would count the signature, and staff would look for the mail.
type untilStopped struct {
	crypto.Signer
	stopped *atomic.Bool
}

var errStopped = errors.New("the message is not sent")

func (u *untilStopped) Sign(random io.Reader, digest []byte, o crypto.SignerOpts) ([]byte, error) {
	if u.stopped.Load() {
		return nil, errStopped
	}
	return u.Signer.Sign(random, digest, o)
}

// stop ends the signatures of a message that was not finished.
func (s *signatures) stop() {
	s.stopped.Store(true)
	for _, one := range s.all {
		if one.Signer != nil {
			_ = one.Close() // nobody needs the signature
		}
	}
}

// trailingSpace is how many bytes at the end of a text are white space.
func trailingSpace(text []byte) int { return len(text) - len(bytes.TrimRight(text, " \t\r\n")) }
