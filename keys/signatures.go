package keys

import (
	"bufio"
	"context"
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// A SigningService creates DKIM signatures for mail servers that hold no keys. A child process
// signs, at a lower priority than DNS answers. While the child is starting or has died, this
// process signs instead, one digest at a time, so no caller waits for a process to start. It does
// the same for a request that the child does not answer in time.
//
// A SigningService is safe for concurrent use.
type SigningService struct {
	childCommand []string
	logger       *slog.Logger
	replyTimeout time.Duration // childReplyTimeout, except in tests
	childStalled atomic.Bool   // whether a request has timed out since the child's last reply
	wg           sync.WaitGroup
	ctx          context.Context // canceled by Close
	cancel       context.CancelFunc
	taskAdded    chan struct{} // signals an addition to unsentTasks

	inProcessSem      chan struct{} // held while this process signs
	inProcessKeyCache parsedKeyCache

	mu                 sync.Mutex // guards the fields below
	lastTaskID         uint64
	replyByTaskID      map[uint64]chan<- signResult
	numPendingByClient map[string]int // number of callers in Sign, by client
	unsentTasks        []signTask     // tasks not yet sent to the child
	childDown          chan struct{}  // closed while no child is ready; replaced when one becomes ready
}

// A signTask is a request to the child, which replies with a signResult. The child's first reply is
// empty, and means that it is ready.
type signTask struct {
	ID          uint64
	Key, Digest []byte
}

type signResult struct {
	ID        uint64
	Signature []byte
	Err       string
}

// maxPendingSignTasks limits the signatures in progress. A message needs one or two, and other
// nodes can sign as well. A client that has as many pending tasks as there is capacity left gets no
// more, so that capacity remains for other clients.
const maxPendingSignTasks = 256

// childReplyTimeout is how long a request waits for the child. It is half of the agent's deadline,
// and longer than a working child needs for maxPendingSignTasks signatures.
const childReplyTimeout = time.Second

// ErrBusy is returned by [SigningService.Sign] if the node is overloaded or shutting down.
var ErrBusy = errors.New("this node has too many pending signing requests")

// StartSigningService starts the child in the background, and restarts it until
// [SigningService.Close] is called. The command must run a program that calls [RunSigningProcess].
func StartSigningService(command []string, logger *slog.Logger) *SigningService {
	s := &SigningService{
		childCommand:       command,
		logger:             logger,
		replyTimeout:       childReplyTimeout,
		taskAdded:          make(chan struct{}, 1),
		inProcessSem:       make(chan struct{}, 1),
		replyByTaskID:      map[uint64]chan<- signResult{},
		numPendingByClient: map[string]int{},
		childDown:          make(chan struct{}),
	}
	close(s.childDown)
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.wg.Go(s.superviseChild)
	return s
}

// Sign signs a SHA-256 digest as DKIM requires (RFC 6376, section 3.3; RFC 8463, section 3). The
// private key may be in any format that [ParsePrivate] accepts. The client argument identifies the
// requester, whose pending requests are limited.
func (s *SigningService) Sign(ctx context.Context, client string, private, digest []byte) ([]byte, error) {
	if s.ctx.Err() != nil {
		return nil, ErrBusy
	}
	reply := make(chan signResult, 1)
	id, childDown, ok := s.addTask(client, reply, private, digest)
	if !ok {
		return nil, ErrBusy
	}
	defer s.removeTask(client, id)
	timeout := s.replyTimeout
	if s.childStalled.Load() {
		timeout = 0 // The child still gets the task, so its reply can end the stall.
	}
	select {
	case r := <-reply:
		if r.Err != "" {
			return nil, errors.New(r.Err)
		}
		return r.Signature, nil
	case <-childDown:
		return s.signInProcess(ctx, private, digest)
	case <-time.After(timeout):
		if !s.childStalled.Swap(true) {
			s.logger.Warn("the signing process is not responding; signing in the main process instead", "timeout", s.replyTimeout)
		}
		return s.signInProcess(ctx, private, digest)
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	case <-s.ctx.Done():
		return nil, ErrBusy
	}
}

// signInProcess signs in this process.
func (s *SigningService) signInProcess(ctx context.Context, private, digest []byte) ([]byte, error) {
	select {
	case s.inProcessSem <- struct{}{}:
		defer func() { <-s.inProcessSem }()
		return s.inProcessKeyCache.sign(private, digest)
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

// addTask queues a task, or reports false if the client is at its limit. The returned channel is
// closed if no child is ready, or when the current one exits.
func (s *SigningService) addTask(client string, reply chan<- signResult, private, digest []byte) (id uint64, childDown <-chan struct{}, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.numPendingByClient[client] >= maxPendingSignTasks-len(s.replyByTaskID) {
		return 0, nil, false
	}
	s.lastTaskID++
	s.replyByTaskID[s.lastTaskID] = reply
	s.numPendingByClient[client]++
	s.unsentTasks = append(s.unsentTasks, signTask{s.lastTaskID, private, digest})
	select {
	case s.taskAdded <- struct{}{}:
	default:
	}
	return s.lastTaskID, s.childDown, true
}

// popTask removes and returns the oldest queued task.
func (s *SigningService) popTask() (t signTask, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.unsentTasks) == 0 {
		return t, false
	}
	t, s.unsentTasks = s.unsentTasks[0], s.unsentTasks[1:]
	return t, true
}

// removeTask releases a task, so that abandoned requests do not use up capacity.
func (s *SigningService) removeTask(client string, id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.replyByTaskID, id)
	s.unsentTasks = slices.DeleteFunc(s.unsentTasks, func(t signTask) bool { return t.ID == id })
	s.numPendingByClient[client]--
	if s.numPendingByClient[client] == 0 {
		delete(s.numPendingByClient, client)
	}
}

// Close stops the child process and waits for it to exit.
func (s *SigningService) Close() error {
	s.cancel()
	s.wg.Wait()
	return nil
}

// superviseChild runs the child process, and restarts it with backoff until the service is closed.
func (s *SigningService) superviseChild() {
	for backoff := minChildRestartBackoff; s.ctx.Err() == nil; backoff = min(2*backoff, maxChildRestartBackoff) {
		err := runChildProcess(s.ctx, s.childCommand, func(w io.Writer, r io.Reader) error {
			replies := gob.NewDecoder(r)
			if err := replies.Decode(new(signResult)); err != nil {
				return fmt.Errorf("wait for the signing process to start: %w", err)
			}
			backoff = minChildRestartBackoff
			return s.exchangeTasks(w, replies)
		})
		if s.ctx.Err() != nil {
			return
		}
		s.logger.Warn("the signing process exited; restarting", "error", err, "pause", backoff)
		select {
		case <-s.ctx.Done():
		case <-time.After(backoff):
		}
	}
}

// exchangeTasks sends queued tasks to the child and passes its replies to the waiting callers,
// until the child's output ends.
func (s *SigningService) exchangeTasks(w io.Writer, replies *gob.Decoder) error {
	done := make(chan struct{})
	s.mu.Lock()
	s.childDown = done
	s.mu.Unlock()
	s.inProcessKeyCache.clear()

	var sender sync.WaitGroup
	sender.Go(func() {
		for enc := gob.NewEncoder(w); ; {
			if t, ok := s.popTask(); ok {
				if enc.Encode(t) != nil {
					return // the child has exited, so the read loop ends too
				}
				continue
			}
			select {
			case <-s.taskAdded:
			case <-done:
				return
			}
		}
	})
	defer sender.Wait()
	defer close(done)
	for {
		var r signResult
		if err := replies.Decode(&r); err != nil {
			return err
		}
		s.childStalled.Store(false)
		s.mu.Lock()
		if reply := s.replyByTaskID[r.ID]; reply != nil {
			reply <- r
			delete(s.replyByTaskID, r.ID)
		}
		s.mu.Unlock()
	}
}

// signingProcessNice is how much higher the child's nice value is than the node's. On a contended
// CPU, the child gets a third as much time as a DNS worker or any other busy thread. At 15 it would
// get a thirtieth, and miss the agent's deadline on a busy host.
const signingProcessNice = 5

// RunSigningProcess is the main function of a [SigningService]'s child process. It lowers the
// priority of the calling process, and signs the tasks on standard input until that ends.
func RunSigningProcess() error {
	if err := addNice(signingProcessNice); err != nil {
		return fmt.Errorf("lower the signing process's priority: %w", err)
	}
	return serveSignTasks(os.Stdin, os.Stdout)
}

// serveSignTasks reads tasks from in until EOF, signs them concurrently, and writes the results to
// out in any order.
func serveSignTasks(in io.Reader, out io.Writer) error {
	var mu sync.Mutex // guards replies
	replies := gob.NewEncoder(out)
	if err := replies.Encode(signResult{}); err != nil {
		return err
	}
	var cache parsedKeyCache
	var workers errgroup.Group
	workers.SetLimit(runtime.GOMAXPROCS(0))
	for dec := gob.NewDecoder(bufio.NewReader(in)); ; {
		var t signTask
		if err := dec.Decode(&t); errors.Is(err, io.EOF) {
			return workers.Wait()
		} else if err != nil {
			return errors.Join(err, workers.Wait())
		}
		workers.Go(func() error {
			r := signResult{ID: t.ID}
			var err error
			if r.Signature, err = cache.sign(t.Key, t.Digest); err != nil {
				r.Err = err.Error()
			}
			mu.Lock()
			defer mu.Unlock()
			return replies.Encode(r)
		})
	}
}

// A parsedKeyCache caches parsed private keys, because parsing a key takes as long as signing with
// it.
type parsedKeyCache struct {
	mu              sync.Mutex // guards signerByKeyText
	signerByKeyText map[string]crypto.Signer
}

// maxCachedKeys limits the entries in a parsedKeyCache, which use about 4 kB each.
const maxCachedKeys = 16384

func (c *parsedKeyCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.signerByKeyText = nil
}

func (c *parsedKeyCache) sign(text, digest []byte) ([]byte, error) {
	c.mu.Lock()
	signer, cached := c.signerByKeyText[string(text)]
	c.mu.Unlock()
	if !cached {
		pair, err := ParsePrivate(string(text))
		if err != nil {
			return nil, err
		}
		signer = pair.Signer()
		c.mu.Lock()
		if c.signerByKeyText == nil || len(c.signerByKeyText) >= maxCachedKeys {
			c.signerByKeyText = map[string]crypto.Signer{}
		}
		c.signerByKeyText[string(text)] = signer
		c.mu.Unlock()
	}
	hash := crypto.SHA256
	if _, ok := signer.Public().(ed25519.PublicKey); ok {
		hash = 0 // Ed25519 signs the digest as its message
	}
	return signer.Sign(rand.Reader, digest, hash)
}
