package keys

import (
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rsa"
	"crypto/sha256"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

func startTestSigningService(t *testing.T, command ...string) *SigningService {
	t.Helper()
	s := StartSigningService(command, slog.New(slog.DiscardHandler))
	s.replyTimeout = time.Hour
	t.Cleanup(func() { s.Close() })
	return s
}

// waitForSigningChild waits until the child of s is ready, and returns its process ID.
func waitForSigningChild(t *testing.T, s *SigningService) int {
	t.Helper()
	waitFor(t, "the signer to be ready", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		select {
		case <-s.childDown:
			return false
		default:
			return true
		}
	})
	return waitForChild(t)
}

// signAndVerify has s sign a digest, and verifies the signature with the standard library.
func signAndVerify(ctx context.Context, s *SigningService, p *Pair) error {
	digest := sha256.Sum256([]byte("a message"))
	signature, err := s.Sign(ctx, "mx", p.PKCS8(), digest[:])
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

func TestSigningChildStartsBeforeFirstRequest(t *testing.T) {
	want := readPriority(t, "/proc/self/stat")
	want.nice = min(want.nice+5, 19)
	s := startTestSigningService(t, testExecutable(t), "generator-signs")
	checkAllThreadPriorities(t, waitForSigningChild(t, s), want)
}

func TestSigningServiceSignsInChild(t *testing.T) {
	s := startTestSigningService(t, testExecutable(t), "generator-signs")
	waitForSigningChild(t, s)
	s.inProcessSem <- struct{}{} // only the child can sign
	pairs := []*Pair{mustGenerate(t, RSA2048), mustGenerate(t, Ed25519)}
	ctx := timeoutContext(t)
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
	if _, err := s.Sign(ctx, "mx", []byte("no key"), nil); err == nil || errors.Is(err, ErrBusy) {
		t.Errorf("Sign with a malformed key = %v, want a parse error", err)
	}
	s.Close()
	if err := signAndVerify(ctx, s, pairs[0]); !errors.Is(err, ErrBusy) {
		t.Errorf("Sign after Close = %v, want ErrBusy", err)
	}
	if got := childPIDs(); got != "" {
		t.Errorf("children after Close = %q, want none", got)
	}
}

func TestSignSucceedsWithoutReadyChild(t *testing.T) {
	for name, command := range map[string][]string{
		"never ready": {testExecutable(t), "generator-silent"},
		"crashes":     {testExecutable(t), "generator-dies"},
		"missing":     {"/nonexistent/authd"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startTestSigningService(t, command...)
			if err := signAndVerify(timeoutContext(t), s, mustGenerate(t, Ed25519)); err != nil {
				t.Errorf("Sign: %v", err)
			}
		})
	}
}

func TestSignSurvivesStalledChild(t *testing.T) {
	s := startTestSigningService(t, testExecutable(t), "generator-never-signs")
	s.replyTimeout = time.Millisecond
	waitForSigningChild(t, s)
	if err := signAndVerify(timeoutContext(t), s, mustGenerate(t, Ed25519)); err != nil {
		t.Errorf("Sign while the child does not reply: %v", err)
	}
	s.replyTimeout = time.Hour // Later requests must not wait for the child again.
	if err := signAndVerify(timeoutContext(t), s, mustGenerate(t, Ed25519)); err != nil {
		t.Errorf("second Sign while the child does not reply: %v", err)
	}
}

func TestSignSurvivesChildDeath(t *testing.T) {
	s := startTestSigningService(t, testExecutable(t), "generator-never-signs")
	first := waitForSigningChild(t, s)
	p := mustGenerate(t, Ed25519)
	ctx := timeoutContext(t)
	result := make(chan error, 1)
	go func() { result <- signAndVerify(ctx, s, p) }()
	waitFor(t, "the task to be sent to the child", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.replyByTaskID) == 1 && len(s.unsentTasks) == 0
	})
	if err := syscall.Kill(first, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if err := <-result; err != nil {
		t.Errorf("Sign while the child is killed: %v", err)
	}
	if second := waitForSigningChild(t, s); second == first {
		t.Errorf("child after the kill = %d, want a new process", second)
	}
}

func TestPendingSignaturesAreLimitedPerClient(t *testing.T) {
	s := startTestSigningService(t, testExecutable(t), "generator-never-signs")
	waitForSigningChild(t, s)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	// sendRequests sends n requests at once, and returns how many of them were admitted.
	sendRequests := func(client string, n int) (admitted int) {
		var rejected atomic.Int64
		for range n {
			wg.Go(func() {
				if _, err := s.Sign(ctx, client, make([]byte, 2000), nil); !errors.Is(err, ErrBusy) {
					t.Errorf("Sign = %v, want ErrBusy", err)
				}
				rejected.Add(1)
			})
		}
		waitFor(t, "all requests to be admitted or rejected", func() bool {
			s.mu.Lock()
			defer s.mu.Unlock()
			admitted = s.numPendingByClient[client]
			return admitted+int(rejected.Load()) == n
		})
		return admitted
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
	if n := len(s.replyByTaskID) + len(s.numPendingByClient) + len(s.unsentTasks); n > 0 {
		t.Errorf("%d entries are left after all callers gave up, want 0", n)
	}
}
