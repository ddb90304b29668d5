package keys

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// A PairSource supplies key pairs that have passed [Pair.SelfTest].
type PairSource interface {
	// TakePair returns a pair that no other caller receives. It blocks until one is available or
	// ctx is done.
	TakePair(ctx context.Context, a Algorithm) (*Pair, error)
	// NumReady returns the number of RSA pairs that can be taken without blocking.
	NumReady() int
}

// An UrgentPairSource is a [PairSource] that can bypass its low-priority key generation.
type UrgentPairSource interface {
	PairSource
	// TakePairNow is like TakePair, but generates a pair at the caller's priority if none is ready.
	TakePairNow(a Algorithm) (*Pair, error)
}

// A FaultReporter is a [PairSource] or [KEKStore] that can report a persistent failure.
type FaultReporter interface {
	// Fault returns the reason why a PairSource is not generating keys, or why a KEKStore could not
	// reload its file. It returns nil if there is no failure.
	Fault() error
}

// A GeneratorConfig configures a [Generator].
type GeneratorConfig struct {
	// Command is the command line of the child process, which must call [RunGeneratorProcess]. It
	// is required.
	Command []string
	// BufferedPairs is the number of RSA pairs to keep ready, from 1 to [MaxBufferedPairs].
	BufferedPairs int
	// Logger receives a warning, including the child's standard error, whenever the child exits. It
	// is required.
	Logger *slog.Logger
}

// MaxBufferedPairs is the upper limit for [GeneratorConfig.BufferedPairs].
const MaxBufferedPairs = 500

// DefaultBufferedPairs is the value for [GeneratorConfig.BufferedPairs] if the operator configures
// none.
const DefaultBufferedPairs = 64

const (
	// A child process that exits is restarted after minChildRestartBackoff. The delay doubles, up
	// to maxChildRestartBackoff, each time the child exits without having done any work.
	minChildRestartBackoff = 100 * time.Millisecond
	maxChildRestartBackoff = 30 * time.Second

	// If other programs occupy all CPUs, the child may produce nothing for hours. A caller that has
	// waited for childPairTimeout then generates the pair itself, so that next keys are still
	// published. That takes about 5% of one CPU from DNS answers.
	childPairTimeout = time.Second
)

// A Generator is a [PairSource] that generates RSA pairs in a child process at idle priority,
// because goroutines have no priority. It restarts the child if it exits. A Generator is safe for
// concurrent use.
type Generator struct {
	config         GeneratorConfig
	readyPairs     chan *Pair
	cancel         context.CancelFunc
	childrenExited chan struct{} // closed when the last child has exited

	mu           sync.Mutex // guards lastChildErr
	lastChildErr error      // why the last child exited; nil once its successor has sent a pair
}

// StartGenerator returns a Generator and starts its child process in the background. The first pair
// takes about 50 ms of CPU time.
func StartGenerator(c GeneratorConfig) (*Generator, error) {
	if _, err := exec.LookPath(c.Command[0]); err != nil {
		return nil, fmt.Errorf("starting key generator: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	g := &Generator{
		config:         c,
		readyPairs:     make(chan *Pair, c.BufferedPairs),
		cancel:         cancel,
		childrenExited: make(chan struct{}),
	}
	go g.superviseChild(ctx)
	return g, nil
}

// TakePair implements [PairSource]. It generates Ed25519 pairs on demand.
func (g *Generator) TakePair(ctx context.Context, a Algorithm) (*Pair, error) {
	if a != RSA {
		return generateTestedPair(a)
	}
	select {
	case p := <-g.readyPairs:
		return p, nil
	case <-time.After(childPairTimeout):
		return generateTestedPair(a)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// TakePairNow implements [UrgentPairSource].
func (g *Generator) TakePairNow(a Algorithm) (*Pair, error) {
	if a == RSA {
		select {
		case p := <-g.readyPairs:
			return p, nil
		default:
		}
	}
	return generateTestedPair(a)
}

var _ UrgentPairSource = (*Generator)(nil)

// generateTestedPair generates a pair in this process and runs [Pair.SelfTest] on it.
func generateTestedPair(a Algorithm) (*Pair, error) {
	p, err := Generate(rand.Reader, a)
	if err != nil {
		return nil, err
	}
	if err := p.SelfTest(); err != nil {
		return nil, err
	}
	return p, nil
}

// NumReady implements [PairSource].
func (g *Generator) NumReady() int { return len(g.readyPairs) }

// Fault implements [FaultReporter].
func (g *Generator) Fault() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastChildErr != nil {
		return fmt.Errorf("the key generator process exited: %w", g.lastChildErr)
	}
	return nil
}

// Close stops the child process and waits for it to exit.
func (g *Generator) Close() error {
	g.cancel()
	<-g.childrenExited
	return nil
}

// superviseChild runs the child process, and restarts it with backoff until ctx is done.
func (g *Generator) superviseChild(ctx context.Context) {
	defer close(g.childrenExited)
	backoff := minChildRestartBackoff
	for ctx.Err() == nil {
		received, err := g.runChild(ctx)
		if ctx.Err() != nil {
			return
		}
		if received > 0 {
			backoff = minChildRestartBackoff
		}
		g.mu.Lock()
		g.lastChildErr = err
		g.mu.Unlock()
		g.config.Logger.Warn("key generator exited; restarting", "error", err, "pairs", received, "pause", backoff)
		select {
		case <-ctx.Done():
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, maxChildRestartBackoff)
	}
}

// receivePairs moves pairs from the child into the buffer. While the buffer is full it stops
// reading, so the pipe fills up and the child blocks.
func (g *Generator) receivePairs(ctx context.Context, r io.Reader) (received int, err error) {
	in := json.NewDecoder(r)
	for {
		p, err := readPair(in)
		if errors.Is(err, io.EOF) {
			return received, nil
		}
		if err != nil {
			return received, fmt.Errorf("reading from key generator: %w", err)
		}
		received++
		g.mu.Lock()
		g.lastChildErr = nil
		g.mu.Unlock()
		select {
		case g.readyPairs <- p:
		case <-ctx.Done():
			return received, nil
		}
	}
}

// RunGeneratorProcess is the main function of a [Generator]'s child process. It sets the process to
// idle priority, and writes pairs to standard output until that is closed, standard input ends, or
// ctx is done.
func RunGeneratorProcess(ctx context.Context) error {
	if err := setIdlePriority(); err != nil {
		return fmt.Errorf("lower the key generator's priority: %w", err)
	}
	return runGeneratorAtCurrentPriority(ctx)
}

// runGeneratorAtCurrentPriority is [RunGeneratorProcess] at the caller's priority. It does not wait
// for the keys in progress when it stops, because finishing them at idle priority can take minutes
// on a busy host.
func runGeneratorAtCurrentPriority(ctx context.Context) error {
	if err := shrinkPipe(os.Stdout); err != nil {
		return fmt.Errorf("shrinking the key generator's pipe: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // EOF or any error means that the parent is gone
		cancel()
	}()
	errc := make(chan error, 1)
	go func() { errc <- writeGeneratedPairs(ctx, os.Stdout) }()
	select {
	case <-ctx.Done():
		return nil
	case err := <-errc:
		return err
	}
}

// writeGeneratedPairs writes tested RSA pairs to w until ctx is done or a write fails. It uses
// every CPU, because the leader alone generates all replacement keys after a theft of all keys.
func writeGeneratedPairs(ctx context.Context, w io.Writer) error {
	var mu sync.Mutex // guards w
	workers, ctx := errgroup.WithContext(ctx)
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() error {
			for ctx.Err() == nil {
				p, err := generateTestedPair(RSA)
				if err != nil {
					return err
				}
				mu.Lock()
				err = writePair(w, p)
				mu.Unlock()
				if err != nil {
					return fmt.Errorf("writing key pair: %w", err)
				}
			}
			return nil
		})
	}
	return workers.Wait()
}
