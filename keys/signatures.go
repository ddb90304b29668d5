package keys

import (
	"context"
	"crypto"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
)

// A SigningService creates DKIM signatures for mail servers that hold no keys. It is safe for
// concurrent use.
type SigningService struct {
	cpus chan struct{} // has an element for each signature that is being computed

	mu                 sync.Mutex // guards the fields below
	numPending         int        // number of callers in Sign
	numPendingByClient map[string]int
}

// maxPendingSignTasks limits the signatures in progress. A message needs one or two, and other
// nodes can sign as well. A client's request is refused once the client has as many in progress as
// there are free places. One client alone can thus take only half of the places, and the rest
// remain for others.
const maxPendingSignTasks = 256

// ErrBusy is returned by [SigningService.Sign] if the node is overloaded.
var ErrBusy = errors.New("this node has too many pending signing requests")

// NewSigningService returns a service that signs on half of numCPUs, but at least one, and leaves
// the others to DNS answers.
func NewSigningService(numCPUs int) *SigningService {
	return &SigningService{cpus: make(chan struct{}, max(1, numCPUs/2)), numPendingByClient: map[string]int{}}
}

// Sign signs a SHA-256 digest as DKIM requires (RFC 6376, section 3.3; RFC 8463, section 3). The
// client argument identifies the requester, whose pending requests are limited.
func (s *SigningService) Sign(ctx context.Context, client string, pair *Pair, digest []byte) ([]byte, error) {
	if !s.addPending(client) {
		return nil, ErrBusy
	}
	defer s.removePending(client)
	select {
	case s.cpus <- struct{}{}:
		defer func() { <-s.cpus }()
		hash := crypto.SHA256
		if pair.Algorithm() == Ed25519 {
			hash = 0 // Ed25519 signs the digest as its message
		}
		return pair.Signer().Sign(rand.Reader, digest, hash)
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

// addPending counts a request, or reports false if the client is at its limit.
func (s *SigningService) addPending(client string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.numPendingByClient[client] >= maxPendingSignTasks-s.numPending {
		return false
	}
	s.numPending++
	s.numPendingByClient[client]++
	return true
}

func (s *SigningService) removePending(client string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.numPending--
	s.numPendingByClient[client]--
	if s.numPendingByClient[client] == 0 {
		delete(s.numPendingByClient, client)
	}
}
