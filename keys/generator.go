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
	minRestartBackoff = 100 * time.Millisecond
	maxRestartBackoff = 30 * time.Second

	// generatorSilence is longer than any pair takes, on a machine that is busy with
	// everything else.
	generatorStallTimeout = 30 * time.Second

	// If other programs have all processors, the child makes no pair for hours. Then this process keeps enoughPairs ready, so that customers
	// can be added: it makes one after each childPatience, and so takes a twentieth of one processor from DNS answers.
	fallbackInterval = time.Second
	minReadyPairs    = 8
)

// Generator is a Source whose pairs a child process makes at nice 19, because
// goroutines have no priority. The child is started again when it dies. Safe for concurrent use.
type Generator struct {
	config GeneratorConfig
	pairs  chan *Pair
	cancel context.CancelFunc
	done   chan struct{} // closed when the child is gone for good

	mu           sync.Mutex    // guards what follows; taken by what keeps the child running and by Take
	lastErr      error         // why the last child ended; nil since the next has made a pair
	lastPairAt   time.Time     // of the last pair stocked, or of the start
	numGenerated uint64        // pairs, by all children and by this process
	bufferFull   bool          // a pair waits for room: none needs to be made
	stallTimeout time.Duration // generatorSilence; tests set it shorter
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
	g := &Generator{
		config: c, cancel: cancel,
		done: make(chan struct{}), stallTimeout: generatorStallTimeout,
		pairs:      make(chan *Pair, c.BufferedPairs),
		lastPairAt: time.Now(),
	}
	go g.superviseChild(ctx)
	go g.generateFallback(ctx)
	return g, nil
}

// Take implements Source. Ed25519 pairs are made on the spot.
func (g *Generator) TakePair(ctx context.Context, a Algorithm) (*Pair, error) {
	if a != RSA2048 {
		return generateTestedPair(a)
	}
	if p, ok := g.tryTakePair(); ok { // even if ctx is done
		return p, nil
	}
	select {
	case p := <-g.pairs:
		return p, nil
	case <-g.done:
		return nil, fmt.Errorf("taking key pair: %w", errGeneratorClosed)
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.lastErr != nil {
		return nil, fmt.Errorf("taking key pair: %w (the key generator's child: %w)", ctx.Err(), g.lastErr)
	}
	return nil, fmt.Errorf("taking key pair: the key generator has none ready: %w", ctx.Err())
}

// TakeNow implements [UrgentSource].
func (g *Generator) TakePairNow(a Algorithm) (*Pair, error) {
	if a == RSA2048 {
		if p, ok := g.tryTakePair(); ok {
			return p, nil
		}
	}
	return generateTestedPair(a)
}

var _ UrgentPairSource = (*Generator)(nil)

// fresh makes a checked pair in this process.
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

// takeReady gives a pair if one is ready, without waiting.
func (g *Generator) tryTakePair() (*Pair, bool) {
	select {
	case p := <-g.pairs:
		return p, true
	default:
		return nil, false
	}
}

// Ready implements Source.
func (g *Generator) NumReady() int { return len(g.pairs) }

// Fault implements Faulty.
func (g *Generator) Fault() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.lastErr != nil:
		return fmt.Errorf("the key generator's child ended: %w", g.lastErr)
	case !g.bufferFull && g.NumReady() < min(minReadyPairs, cap(g.pairs)) && time.Since(g.lastPairAt) > g.stallTimeout:
		return fmt.Errorf("the key generator's child has made nothing for %s", time.Since(g.lastPairAt).Round(time.Second))
	}
	return nil
}

// Close ends the child and waits for it. Pairs still in stock are forgotten.
func (g *Generator) Close() error {
	g.cancel()
	<-g.done
	return nil
}

// keep runs one child after the other until the key generator is closed.
func (g *Generator) superviseChild(ctx context.Context) {
	defer close(g.done)
	backoff := minRestartBackoff
	for ctx.Err() == nil {
		received, err := g.runChild(ctx)
		if ctx.Err() != nil {
			return
		}
		if received > 0 {
			backoff = minRestartBackoff
		}
		g.mu.Lock()
		g.lastErr = err
		g.mu.Unlock()
		g.config.Logger.Warn("key generator ended and is started again", "error", err, "pairs", received, "pause", backoff)
		select {
		case <-ctx.Done():
		case <-time.After(backoff):
		}
		backoff = min(2*backoff, maxRestartBackoff)
	}
}

// help makes pairs in this process while the child has no processor time.
func (g *Generator) generateFallback(ctx context.Context) {
	ticker := time.NewTicker(fallbackInterval)
	defer ticker.Stop()
	for before := uint64(0); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		if g.generatedCount() == before && g.NumReady() < min(minReadyPairs, cap(g.pairs)) {
			if p, err := generateTestedPair(RSA2048); err == nil {
				select {
				case g.pairs <- p:
				case <-ctx.Done():
					return
				}
				g.mu.Lock()
				g.numGenerated, g.lastPairAt = g.numGenerated+1, time.Now()
				g.mu.Unlock()
			}
		}
		before = g.generatedCount()
	}
}

// runChild starts a child and takes its pairs until it dies.
func (g *Generator) runChild(ctx context.Context) (received int, err error) {
	err = runChild(ctx, g.config.Command, func(_ io.Writer, r io.Reader) (err error) {
		received, err = g.receivePairs(ctx, r)
		return err
	})
	return received, err
}

// stockUp moves pairs from the child into the stock. While the stock is full it
// reads nothing, the pipe fills, and the child waits.
func (g *Generator) receivePairs(ctx context.Context, r io.Reader) (received int, err error) {
	in := bufio.NewReaderSize(r, maxFrameSize)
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
		g.lastErr, g.bufferFull = nil, true
		g.numGenerated++
		g.mu.Unlock()
		select {
		case g.pairs <- p:
			g.mu.Lock()
			g.lastPairAt, g.bufferFull = time.Now(), false
			g.mu.Unlock()
		case <-ctx.Done():
			return received, nil
		}
	}
}

// count returns how many pairs have been made for the stock.
func (g *Generator) generatedCount() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.numGenerated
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
	if err := shrinkPipe(os.Stdout); err != nil {
		return fmt.Errorf("narrowing the key generator's pipe: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // however it ends, the parent is gone
		cancel()
	}()
	errc := make(chan error, 1)
	go func() { errc <- generateTo(ctx, os.Stdout) }()
	select {
	case <-ctx.Done():
		return nil
	case err := <-errc:
		return err
	}
}

// generateTo writes checked RSA pairs until ctx is done or the writer fails. It uses every CPU,
// because the leader alone makes the keys that replace a leaked key store.
func generateTo(ctx context.Context, w io.Writer) error {
	var mu sync.Mutex // guards to
	workers, ctx := errgroup.WithContext(ctx)
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() error {
			for ctx.Err() == nil {
				p, err := generateTestedPair(RSA2048)
				if err != nil {
					return err
				}
				mu.Lock()
				err = writePair(w, p)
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
