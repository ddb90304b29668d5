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

// Signatures makes DKIM signatures for mail servers that have no keys. A child process signs, at a
// lower priority than DNS answers. While the child is starting or has died, this process signs
// instead, one digest at a time, so no caller waits for a process to start. It does the same for a
// request that the child does not answer in time.
//
// A Signatures is safe for concurrent use.
type SigningService struct {
	command []string
	logger  *slog.Logger
	timeout time.Duration // childReplyTimeout, except in tests
	stalled atomic.Bool   // whether a request has timed out since the child's last reply
	ended   sync.WaitGroup
	over    context.Context // done when nobody wants signatures any more
	end     context.CancelFunc
	more    chan struct{} // something was added to tasks

	localSem  chan struct{} // held while this process signs
	localKeys privateKeys

	mu      sync.Mutex // guards what follows
	last    uint64     // number of the last task
	waiting map[uint64]chan<- signed
	asked   map[string]int // how many of them each one who asks waits for
	tasks   []signTask     // those that the child does not have yet
	down    chan struct{}  // closed while no child is ready; replaced when one becomes ready
}

// signTask is what the child is asked, and signed what it replies. The child's first reply is
// empty, and means that it is ready.
type signTask struct {
	ID          uint64
	Key, Digest []byte
}

type signed struct {
	ID        uint64
	Signature []byte
	Err       string
}

// maxSignTasks is how many signatures may wait. A message needs one or two, and other nodes can make them too. Nobody may wait for more than
// there are free places, so that there is always room for others.
const maxSignTasks = 256

// childReplyTimeout is how long a request waits for the child. It is half of the agent's deadline,
// and longer than a working child needs for maxSignTasks signatures.
const childReplyTimeout = time.Second

// ErrBusy is why there is no signature now: this node cannot make as many as are wanted.
var ErrBusy = errors.New("this node has too many signatures to make")

// StartSignatures starts the child in the background, and restarts it until [Signatures.Close] is
// called. The command must run a program that calls [RunSignatures].
func StartSigningService(command []string, logger *slog.Logger) *SigningService {
	s := &SigningService{
		command:  command,
		logger:   logger,
		timeout:  childReplyTimeout,
		more:     make(chan struct{}, 1),
		localSem: make(chan struct{}, 1),
		waiting:  map[uint64]chan<- signed{},
		asked:    map[string]int{},
		down:     make(chan struct{}),
	}
	close(s.down)
	s.over, s.end = context.WithCancel(context.Background())
	s.ended.Go(s.keep)
	return s
}

// Sign signs a SHA-256 digest with a private key in any form that ParsePrivate reads, as DKIM does (RFC 6376 section 3.3, RFC 8463
// section 3). who is for whom.
func (s *SigningService) Sign(ctx context.Context, who string, private, digest []byte) ([]byte, error) {
	if s.over.Err() != nil {
		return nil, ErrBusy
	}
	reply := make(chan signed, 1)
	id, down, ok := s.enter(who, reply, private, digest)
	if !ok {
		return nil, ErrBusy
	}
	defer s.leave(who, id)
	timeout := s.timeout
	if s.stalled.Load() {
		timeout = 0 // The child still gets the task, so its reply can end the stall.
	}
	select {
	case r := <-reply:
		if r.Err != "" {
			return nil, errors.New(r.Err)
		}
		return r.Signature, nil
	case <-down:
		return s.signLocally(ctx, private, digest)
	case <-time.After(timeout):
		if !s.stalled.Swap(true) {
			s.logger.Warn("the signing process is not responding; the node signs in its place", "timeout", s.timeout)
		}
		return s.signLocally(ctx, private, digest)
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	case <-s.over.Done():
		return nil, ErrBusy
	}
}

// signLocally signs in this process.
func (s *SigningService) signLocally(ctx context.Context, private, digest []byte) ([]byte, error) {
	select {
	case s.localSem <- struct{}{}:
		defer func() { <-s.localSem }()
		return s.localKeys.sign(private, digest)
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	}
}

// enter adds a task, if there is room. The channel down is closed if no child is ready, or when the
// current one exits.
func (s *SigningService) enter(who string, reply chan<- signed, private, digest []byte) (id uint64, down <-chan struct{}, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.asked[who] >= maxSignTasks-len(s.waiting) {
		return 0, nil, false
	}
	s.last++
	s.waiting[s.last] = reply
	s.asked[who]++
	s.tasks = append(s.tasks, signTask{s.last, private, digest})
	select {
	case s.more <- struct{}{}:
	default:
	}
	return s.last, s.down, true
}

// next is the task that has waited longest.
func (s *SigningService) next() (t signTask, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.tasks) == 0 {
		return t, false
	}
	t, s.tasks = s.tasks[0], s.tasks[1:]
	return t, true
}

// leave forgets a task, so that nobody fills the places by giving up.
func (s *SigningService) leave(who string, id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiting, id)
	s.tasks = slices.DeleteFunc(s.tasks, func(t signTask) bool { return t.ID == id })
	if s.asked[who]--; s.asked[who] == 0 {
		delete(s.asked, who)
	}
}

// Close ends the child.
func (s *SigningService) Close() error {
	s.end()
	s.ended.Wait()
	return nil
}

// keep runs one child after the other.
func (s *SigningService) keep() {
	for pause := firstPause; s.over.Err() == nil; pause = min(2*pause, maxPause) {
		err := runChild(s.over, s.command, func(to io.Writer, from io.Reader) error {
			replies := gob.NewDecoder(from)
			if err := replies.Decode(new(signed)); err != nil {
				return fmt.Errorf("wait for the signer to start: %w", err)
			}
			pause = firstPause
			return s.talk(to, replies)
		})
		if s.over.Err() != nil {
			return
		}
		s.logger.Warn("the process that signs mail ended, and is started again", "error", err, "pause", pause)
		select {
		case <-s.over.Done():
		case <-time.After(pause):
		}
	}
}

// talk gives tasks to the child, and its replies to those who wait for them.
func (s *SigningService) talk(to io.Writer, replies *gob.Decoder) error {
	gone := make(chan struct{})
	s.mu.Lock()
	s.down = gone
	s.mu.Unlock()
	s.localKeys.clear()

	var asking sync.WaitGroup
	asking.Go(func() {
		for tasks := gob.NewEncoder(to); ; {
			if t, ok := s.next(); ok {
				if tasks.Encode(t) != nil {
					return // the child is gone, and its output ends too
				}
				continue
			}
			select {
			case <-s.more:
			case <-gone:
				return
			}
		}
	})
	defer asking.Wait()
	defer close(gone)
	for {
		var r signed
		if err := replies.Decode(&r); err != nil {
			return err
		}
		s.stalled.Store(false)
		s.mu.Lock()
		if reply := s.waiting[r.ID]; reply != nil {
			reply <- r
			delete(s.waiting, r.ID)
		}
		s.mu.Unlock()
	}
}

// signerNice is how much higher the child's nice value is than the node's. On a contended CPU, the
// child gets a third as much time as a DNS worker or any other busy thread. At 15 it would get a
// thirtieth, and miss the agent's deadline on a busy host.
const signerNice = 5

// RunSignatures is the main function of the child. It lowers the priority of the calling process,
// and signs the tasks on standard input until that ends.
func RunSigningProcess() error {
	if err := addNice(signerNice); err != nil {
		return fmt.Errorf("lower the signer's priority: %w", err)
	}
	return signFor(os.Stdin, os.Stdout)
}

// signFor signs until there are no more tasks. One task has no order with another.
func signFor(in io.Reader, out io.Writer) error {
	var mu sync.Mutex // guards replies
	replies := gob.NewEncoder(out)
	if err := replies.Encode(signed{}); err != nil {
		return err
	}
	var private privateKeys
	var workers errgroup.Group
	workers.SetLimit(runtime.GOMAXPROCS(0))
	for tasks := gob.NewDecoder(bufio.NewReader(in)); ; {
		var t signTask
		if err := tasks.Decode(&t); errors.Is(err, io.EOF) {
			return workers.Wait()
		} else if err != nil {
			return errors.Join(err, workers.Wait())
		}
		workers.Go(func() error {
			r := signed{ID: t.ID}
			var err error
			if r.Signature, err = private.sign(t.Key, t.Digest); err != nil {
				r.Err = err.Error()
			}
			mu.Lock()
			defer mu.Unlock()
			return replies.Encode(r)
		})
	}
}

// privateKeys are keys that were read already: that takes as long as a signature.
type privateKeys struct {
	mu  sync.Mutex // guards all
	all map[string]crypto.Signer
}

// maxPrivateKeys bounds the memory, at some 4 KB each.
const maxPrivateKeys = 16384

func (k *privateKeys) clear() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.all = nil
}

func (k *privateKeys) sign(text, digest []byte) ([]byte, error) {
	k.mu.Lock()
	private, known := k.all[string(text)]
	k.mu.Unlock()
	if !known {
		pair, err := ParsePrivate(string(text))
		if err != nil {
			return nil, err
		}
		private = pair.Signer()
		k.mu.Lock()
		if k.all == nil || len(k.all) >= maxPrivateKeys {
			k.all = map[string]crypto.Signer{}
		}
		k.all[string(text)] = private
		k.mu.Unlock()
	}
	hash := crypto.SHA256
	if _, is := private.Public().(ed25519.PublicKey); is {
		hash = 0 // the digest is the message
	}
	return private.Sign(rand.Reader, digest, hash)
}
