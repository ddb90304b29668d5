package keys

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// signAndVerify has s sign a digest, and verifies the signature with the standard library.
func signAndVerify(ctx context.Context, s *SigningService, p *Pair) error {
	digest := sha256.Sum256([]byte("a message"))
	signature, err := s.Sign(ctx, "mx", p, digest[:])
	if err != nil {
		return err
	}
	if public, ok := p.Signer().Public().(ed25519.PublicKey); ok {
		if !ed25519.Verify(public, digest[:], signature) {
			return errors.New("invalid signature")
		}
		return nil
	}
	return rsa.VerifyPKCS1v15(p.Signer().Public().(*rsa.PublicKey), crypto.SHA256, digest[:], signature)
}

func TestSigningServiceSigns(t *testing.T) {
	s := NewSigningService(1)
	pairs := []*Pair{mustGenerate(t, RSA), mustGenerate(t, Ed25519)}
	ctx := t.Context()
	var wg sync.WaitGroup
	for range 20 {
		for _, p := range pairs {
			wg.Go(func() {
				if err := signAndVerify(ctx, s, p); err != nil {
					t.Errorf("Sign with %s: %v", p.Algorithm(), err)
				}
			})
		}
	}
	wg.Wait()
}

func TestPendingSignaturesAreLimitedPerClient(t *testing.T) { synctest.Test(t, testPendingSignatures) }

func testPendingSignatures(t *testing.T) {
	s := NewSigningService(2)
	s.cpus <- struct{}{} // half of the CPUs are busy
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	// sendRequests sends n requests at once, and returns how many of them were admitted.
	sendRequests := func(client string, n int) (admitted int) {
		var rejected atomic.Int64
		for range n {
			wg.Go(func() {
				if _, err := s.Sign(ctx, client, nil, nil); !errors.Is(err, ErrBusy) {
					t.Errorf("Sign = %v, want ErrBusy", err)
				}
				rejected.Add(1)
			})
		}
		synctest.Wait()
		return n - int(rejected.Load())
	}
	if got, want := sendRequests("thief", 4*maxPendingSignTasks), maxPendingSignTasks/2; got != want {
		t.Errorf("admitted %d requests of the first token, want %d", got, want)
	}
	got := sendRequests("mx", maxPendingSignTasks)
	want := maxPendingSignTasks / 4
	if got != want {
		t.Errorf("admitted %d requests of the second token, want %d", got, want)
	}
	cancel()
	wg.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.numPending + len(s.numPendingByClient); n > 0 {
		t.Errorf("%d entries are left after all callers gave up, want 0", n)
	}
}
