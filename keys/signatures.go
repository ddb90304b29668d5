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
	"time"

	"golang.org/x/sync/errgroup"
)

// Signatures makes DKIM signatures for mail servers that have no keys. A child process does it, which has the processor only when DNS
// answers don't need it. It starts with the first signature. Safe for concurrent use.
type Signatures struct {
	command []string
	logger  *slog.Logger
	start   sync.Once
	ended   sync.WaitGroup
	over    context.Context // done when nobody wants signatures any more
	end     context.CancelFunc
	more    chan struct{} // something was added to tasks

	mu      sync.Mutex // guards what follows
	last    uint64     // number of the last task
	waiting map[uint64]chan<- signed
	asked   map[string]int // how many of them each one who asks waits for
	tasks   []signTask     // those that the child does not have yet
}

// signTask is what the child is asked, and signed what it replies.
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

// ErrBusy is why there is no signature now: this node cannot make as many as are wanted.
var ErrBusy = errors.New("this node has too many signatures to make")

// NewSignatures needs the command of the child: this program with the arguments that make it call RunSignatures.
func NewSignatures(command []string, logger *slog.Logger) *Signatures {
	s := &Signatures{command: command, logger: logger, more: make(chan struct{}, 1), waiting: map[uint64]chan<- signed{}, asked: map[string]int{}}
	s.over, s.end = context.WithCancel(context.Background())
	return s
}

// Sign signs a SHA-256 digest with a private key in any form that ParsePrivate reads, as DKIM does (RFC 6376 section 3.3, RFC 8463
// section 3). who is for whom.
func (s *Signatures) Sign(ctx context.Context, who string, private, digest []byte) ([]byte, error) {
	s.start.Do(func() { s.ended.Go(s.keep) })
	reply := make(chan signed, 1)
	id, ok := s.enter(who, reply, private, digest)
	if !ok {
		return nil, ErrBusy
	}
	defer s.leave(who, id)
	select {
	case r := <-reply:
		if r.Err != "" {
			return nil, errors.New(r.Err)
		}
		return r.Signature, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
	case <-s.over.Done():
		return nil, ErrBusy
	}
}

// enter adds a task, if there is room.
func (s *Signatures) enter(who string, reply chan<- signed, private, digest []byte) (id uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.asked[who] >= maxSignTasks-len(s.waiting) {
		return 0, false
	}
	s.last++
	s.waiting[s.last] = reply
	s.asked[who]++
	s.tasks = append(s.tasks, signTask{s.last, private, digest})
	select {
	case s.more <- struct{}{}:
	default:
	}
	return s.last, true
}

// next is the task that has waited longest.
func (s *Signatures) next() (t signTask, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.tasks) == 0 {
		return t, false
	}
	t, s.tasks = s.tasks[0], s.tasks[1:]
	return t, true
}

// leave forgets a task, so that nobody fills the places by giving up.
func (s *Signatures) leave(who string, id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.waiting, id)
	s.tasks = slices.DeleteFunc(s.tasks, func(t signTask) bool { return t.ID == id })
	if s.asked[who]--; s.asked[who] == 0 {
		delete(s.asked, who)
	}
}

// Close ends the child.
func (s *Signatures) Close() error {
	s.end()
	s.start.Do(func() {}) // nobody starts it any more
	s.ended.Wait()
	return nil
}

// keep runs one child after the other.
func (s *Signatures) keep() {
	for s.over.Err() == nil {
		err := runChild(s.over, s.command, nil, s.talk)
		if s.over.Err() != nil {
			return
		}
		s.logger.Warn("the process that signs mail ended, and is started again", "error", err)
		select {
		case <-s.over.Done():
		case <-time.After(firstPause):
		}
	}
}

// talk gives tasks to the child, and its replies to those who wait for them.
func (s *Signatures) talk(to io.Writer, from io.Reader) error {
	gone, asking := make(chan struct{}), sync.WaitGroup{}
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
	for replies := gob.NewDecoder(from); ; {
		var r signed
		if err := replies.Decode(&r); err != nil {
			s.fail(err)
			return err
		}
		s.mu.Lock()
		if reply := s.waiting[r.ID]; reply != nil {
			reply <- r
			delete(s.waiting, r.ID)
		}
		s.mu.Unlock()
	}
}

// fail says that the child is gone to all who wait for it.
func (s *Signatures) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, reply := range s.waiting {
		reply <- signed{Err: "the process that signs mail has ended: " + err.Error()}
		delete(s.waiting, id)
	}
}

// signerNice is how much higher the child's nice value is than the node's. On a contended CPU, the
// child gets a third as much time as a DNS worker or any other busy thread. At 15 it would get a
// thirtieth, and miss the agent's deadline on a busy host.
const signerNice = 5

// RunSignatures is the main function of the child. It lowers the priority of the calling process,
// and signs the tasks on standard input until that ends.
func RunSignatures() error {
	if err := addNice(signerNice); err != nil {
		return fmt.Errorf("lower the signer's priority: %w", err)
	}
	return signFor(os.Stdin, os.Stdout)
}

// signFor signs until there are no more tasks. One task has no order with another.
func signFor(in io.Reader, out io.Writer) error {
	var mu sync.Mutex // guards replies
	replies, private := gob.NewEncoder(out), privateKeys{all: map[string]crypto.Signer{}}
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
		if len(k.all) >= maxPrivateKeys {
			clear(k.all)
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
