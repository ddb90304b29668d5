package keys

import (
	"bufio"
	"context"
	"crypto/rand"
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

// Source gives checked pairs.
type PairSource interface {
	// Take gives a pair that nobody else gets, waiting for one until ctx is done.
	TakePair(ctx context.Context, a Algorithm) (*Pair, error)
	// Ready says how many RSA pairs could be taken without waiting.
	NumReady() int
}

// An UrgentSource is a [Source] that can bypass its low-priority key generation.
type UrgentPairSource interface {
	PairSource
	// TakeNow is like Take, but generates a pair at the caller's priority if none is ready.
	TakePairNow(a Algorithm) (*Pair, error)
}

// Faulty is a Source, or a KEKStore, that can fail as a whole.
type FaultReporter interface {
	// Fault is why a Source makes no keys at the moment, or why a KEKStore could not read its file
	// again. It is nil if all is well, and while a Source has enough keys ready.
	Fault() error
}

// GeneratorConfig is what StartGenerator needs.
type GeneratorConfig struct {
	// Command starts the child: this binary with the arguments that make it call
	// RunGenerator. Required.
	Command []string
	// Stock is how many ready RSA pairs are kept, from 1 to MaxStock.
	BufferedPairs int
	// Logger takes what the child complains of, and its end. Required.
	Logger *slog.Logger
}

// MaxStock bounds the pool of ready pairs.
const MaxBufferedPairs = 500

// DefaultStock is the Stock where nobody chose one.
const DefaultBufferedPairs = 64

const (
	// A child that dies is started again after firstPause, and twice as long each
	// time that it dies without having made a pair.
	firstPause = 100 * time.Millisecond
	maxPause   = 30 * time.Second

	// generatorSilence is longer than any pair takes, on a machine that is busy with
	// everything else.
	generatorSilence = 30 * time.Second

	// If other programs have all processors, the child makes no pair for hours. Then this process keeps enoughPairs ready, so that customers
	// can be added: it makes one after each childPatience, and so takes a twentieth of one processor from DNS answers.
	childPatience = time.Second
	enoughPairs   = 8
)

// Generator is a Source whose pairs a child process makes at nice 19, because
// goroutines have no priority. The child is started again when it dies. Safe for concurrent use.
type Generator struct {
	config GeneratorConfig
	stock  chan *Pair
	cancel context.CancelFunc
	done   chan struct{} // closed when the child is gone for good

	mu      sync.Mutex    // guards what follows; taken by what keeps the child running and by Take
	lastErr error         // why the last child ended; nil since the next has made a pair
	last    time.Time     // of the last pair stocked, or of the start
	made    uint64        // pairs, by all children and by this process
	full    bool          // a pair waits for room: none needs to be made
	silence time.Duration // generatorSilence; tests set it shorter
}

// errGeneratorClosed is why a closed key generator gives nothing.
var errGeneratorClosed = errors.New("the key generator is closed")

// StartGenerator starts the child. The first pair takes about 50 ms of one core.
func StartGenerator(c GeneratorConfig) (*Generator, error) {
	if len(c.Command) == 0 {
		return nil, errors.New("starting key generator: Command is empty")
	}
	if c.Logger == nil {
		return nil, errors.New("starting key generator: Logger is nil")
	}
	if c.BufferedPairs < 1 || c.BufferedPairs > MaxBufferedPairs {
		return nil, fmt.Errorf("starting key generator: Stock is %d, want 1 to %d", c.BufferedPairs, MaxBufferedPairs)
	}
	if _, err := exec.LookPath(c.Command[0]); err != nil {
		return nil, fmt.Errorf("starting key generator: %w", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &Generator{
		config: c, cancel: cancel,
		done: make(chan struct{}), silence: generatorSilence,
		stock: make(chan *Pair, c.BufferedPairs),
		last:  time.Now(),
	}
	go m.keep(ctx)
	go m.help(ctx)
	return m, nil
}

// Take implements Source. Ed25519 pairs are made on the spot.
func (m *Generator) TakePair(ctx context.Context, a Algorithm) (*Pair, error) {
	if a != RSA2048 {
		return fresh(a)
	}
	if p, ok := m.takeReady(); ok { // even if ctx is done
		return p, nil
	}
	select {
	case p := <-m.stock:
		return p, nil
	case <-m.done:
		return nil, fmt.Errorf("taking key pair: %w", errGeneratorClosed)
	case <-ctx.Done():
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.lastErr != nil {
		return nil, fmt.Errorf("taking key pair: %w (the key generator's child: %w)", ctx.Err(), m.lastErr)
	}
	return nil, fmt.Errorf("taking key pair: the key generator has none ready: %w", ctx.Err())
}

// TakeNow implements [UrgentSource].
func (m *Generator) TakePairNow(a Algorithm) (*Pair, error) {
	if a == RSA2048 {
		if p, ok := m.takeReady(); ok {
			return p, nil
		}
	}
	return fresh(a)
}

var _ UrgentPairSource = (*Generator)(nil)

// fresh makes a checked pair in this process.
func fresh(a Algorithm) (*Pair, error) {
	p, err := Generate(rand.Reader, a)
	if err != nil {
		return nil, err
	}
	if err := p.SelfTest(); err != nil {
		return nil, err
	}
	return p, nil
}

// takeReady gives a pair if one is ready, without waiting.
func (m *Generator) takeReady() (*Pair, bool) {
	select {
	case p := <-m.stock:
		return p, true
	default:
		return nil, false
	}
}

// Ready implements Source.
func (m *Generator) NumReady() int { return len(m.stock) }

// Fault implements Faulty.
func (m *Generator) Fault() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.lastErr != nil:
		return fmt.Errorf("the key generator's child ended: %w", m.lastErr)
	case !m.full && m.NumReady() < min(enoughPairs, cap(m.stock)) && time.Since(m.last) > m.silence:
		return fmt.Errorf("the key generator's child has made nothing for %s", time.Since(m.last).Round(time.Second))
	}
	return nil
}

// Close ends the child and waits for it. Pairs still in stock are forgotten.
func (m *Generator) Close() error {
	m.cancel()
	<-m.done
	return nil
}

// keep runs one child after the other until the key generator is closed.
func (m *Generator) keep(ctx context.Context) {
	defer close(m.done)
	pause := firstPause
	for ctx.Err() == nil {
		made, err := m.runChild(ctx)
		if ctx.Err() != nil {
			return
		}
		if made > 0 {
			pause = firstPause
		}
		m.mu.Lock()
		m.lastErr = err
		m.mu.Unlock()
		m.config.Logger.Warn("key generator ended and is started again", "error", err, "pairs", made, "pause", pause)
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
		pause = min(2*pause, maxPause)
	}
}

// help makes pairs in this process while the child has no processor time.
func (m *Generator) help(ctx context.Context) {
	late := time.NewTicker(childPatience)
	defer late.Stop()
	for before := uint64(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-late.C:
		}
		if m.count() == before && m.NumReady() < min(enoughPairs, cap(m.stock)) {
			if p, err := fresh(RSA2048); err == nil {
				select {
				case m.stock <- p:
				case <-ctx.Done():
					return
				}
				m.mu.Lock()
				m.made, m.last = m.made+1, time.Now()
				m.mu.Unlock()
			}
		}
		before = m.count()
	}
}

// runChild starts a child and takes its pairs until it dies.
func (m *Generator) runChild(ctx context.Context) (made int, err error) {
	err = runChild(ctx, m.config.Command, func(_ io.Writer, pairs io.Reader) (err error) {
		made, err = m.stockUp(ctx, pairs)
		return err
	})
	return made, err
}

// stockUp moves pairs from the child into the stock. While the stock is full it
// reads nothing, the pipe fills, and the child waits.
func (m *Generator) stockUp(ctx context.Context, from io.Reader) (made int, err error) {
	in := bufio.NewReaderSize(from, maxFrame)
	for {
		p, err := readPair(in)
		if errors.Is(err, io.EOF) {
			return made, nil
		}
		if err != nil {
			return made, fmt.Errorf("reading from key generator: %w", err)
		}
		made++
		m.mu.Lock()
		m.lastErr, m.full = nil, true
		m.made++
		m.mu.Unlock()
		select {
		case m.stock <- p:
			m.mu.Lock()
			m.last, m.full = time.Now(), false
			m.mu.Unlock()
		case <-ctx.Done():
			return made, nil
		}
	}
}

// count returns how many pairs have been made for the stock.
func (m *Generator) count() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.made
}

// RunGenerator is the child: it writes pairs to standard output until that is
// closed, standard input ends, or ctx is done. It gives the calling process the lowest priority.
func RunGenerator(ctx context.Context) error {
	if err := setIdlePriority(); err != nil {
		return fmt.Errorf("lower the key generator's priority: %w", err)
	}
	return runGenerator(ctx)
}

// runGenerator is [RunGenerator] at the caller's priority. It does not wait for the keys in progress
// when it stops, because finishing them at idle priority can take minutes on a busy host.
func runGenerator(ctx context.Context) error {
	if err := narrowPipe(os.Stdout); err != nil {
		return fmt.Errorf("narrowing the key generator's pipe: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // however it ends, the parent is gone
		cancel()
	}()
	failed := make(chan error, 1)
	go func() { failed <- generateTo(ctx, os.Stdout) }()
	select {
	case <-ctx.Done():
		return nil
	case err := <-failed:
		return err
	}
}

// generateTo writes checked RSA pairs until ctx is done or the writer fails. It uses every CPU,
// because the leader alone makes the keys that replace a leaked key store.
func generateTo(ctx context.Context, to io.Writer) error {
	var mu sync.Mutex // guards to
	workers, ctx := errgroup.WithContext(ctx)
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() error {
			for ctx.Err() == nil {
				p, err := fresh(RSA2048)
				if err != nil {
					return err
				}
				mu.Lock()
				err = writePair(to, p)
				mu.Unlock()
				if err != nil {
					return fmt.Errorf("handing over key pair: %w", err)
				}
			}
			return nil
		})
	}
	return workers.Wait()
}
