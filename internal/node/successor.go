package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"authd/internal/apiserver/listen"
)

// handover replaces this process by a new one without losing a query. That happens at SIGHUP, for
// an upgrade or a restart, and when the node is fenced off, because only a new process can join the
// cluster again.
type handover struct {
	config string         // the node's file, for the successor's command line
	ask    *os.File       // asks whoever started us; nil: we start it ourselves
	hangup chan os.Signal // SIGHUP, from the beginning: it must not end us

	listener *net.UnixListener
	lock     *os.File
	from     *predecessor  // until we serve; nil: a first start
	to       *net.UnixConn // the successor that serves

	released  atomic.Bool   // log, link and API are given up
	lost      chan struct{} // a successor ended before it served
	underWay  atomic.Bool   // a successor is being started
	handing   atomic.Bool   // a successor is taking over
	succeeded chan struct{} // closed when a successor serves
	waiting   sync.WaitGroup
}

const (
	successorPause    = time.Second // before another is started, doubled up to
	successorPauseMax = time.Minute

	// tooOldTime is how long a process whose program is too old still answers DNS. It is time for a
	// newer program, if one is installed, to take over without losing a query.
	tooOldTime = 30 * time.Second
)

func newHandover(config string, askFD int) *handover {
	s := &handover{config: config, hangup: make(chan os.Signal, 1), lost: make(chan struct{}, 1), succeeded: make(chan struct{})}
	signal.Notify(s.hangup, syscall.SIGHUP)
	if askFD > 0 {
		unix.CloseOnExec(askFD)
		s.ask = os.NewFile(uintptr(askFD), "supervisor")
	}
	return s
}

// Close gives up the directory, and tells a successor that nothing is answered from
// here any more.
func (s *handover) Close() error {
	signal.Stop(s.hangup)
	var errs []error
	if s.from != nil && s.from.sockets != nil {
		errs = append(errs, s.from.Close())
	}
	if s.lock != nil {
		errs = append(errs, s.lock.Close())
	}
	if s.to != nil {
		errs = append(errs, s.to.Close())
	}
	return errors.Join(errs...)
}

// claim makes the data directory this process's own: taken over from the one
// that runs the node where that is wanted, else by its lock.
func (s *process) claim(ctx context.Context) error {
	var err error
	if s.takeOver {
		if s.next.from, err = takeOver(ctx, s.config.DataDir, kekFingerprints(s.keks)); err != nil {
			return err
		}
	}
	if from := s.next.from; from != nil {
		s.logger.Info("taking over", "from", from.pid, "sockets", len(from.sockets))
		s.next.lock, from.lock = from.lock, nil
		return nil
	}
	if s.next.lock, err = lockData(s.config.DataDir); errors.Is(err, errInUse) {
		return fmt.Errorf("%w, or, once it is ready, take over from it with --take-over (SIGHUP to it does that too)", err)
	} else if err != nil {
		return err
	}
	s.sign()
	return nil
}

// sign writes down which process the node is, for people and supervisors. A node
// answers without it, on a full disk too.
func (s *process) sign() {
	if err := errors.Join(signLock(s.next.lock), s.writePID()); err != nil {
		s.logger.Error("writing down which process this node is", "error", err)
	}
}

// installed ends a take-over: this process answers, its predecessor may end.
func (s *process) installed(ctx context.Context) {
	from := s.next.from
	if from == nil {
		return
	}
	from.sockets = nil // zone.Listen closed them
	// This comes before the old process may end. When it ends, it removes the pid file if that
	// still names the old process, and could otherwise remove ours.
	s.sign()
	err := from.serving()
	if err != nil {
		// It ended by itself, or is stuck: both ways we serve.
		s.logger.Warn("predecessor not told that it may end", "pid", from.pid, "error", err)
	}
	s.tasks.Go(func() {
		if from.await(ctx) {
			s.dns.Load().TakeSocketOwnership()
		}
	})
}

// succeed starts what brings a successor and what lets it take over; both end
// with ctx.
func (s *process) succeed(ctx context.Context) error {
	var err error
	if s.next.listener, err = listenSuccessor(s.config.DataDir); errors.Is(err, errors.ErrUnsupported) {
		return nil
	} else if err != nil && s.hasData {
		s.shortfall("successor", fmt.Errorf("%w: this node cannot reload, only restart", err))
		return nil
	} else if err != nil {
		return err
	}
	s.next.waiting.Go(func() { s.takeSuccessors(ctx) })
	s.next.waiting.Go(func() { s.wantSuccessors(ctx) })
	context.AfterFunc(ctx, func() { s.next.listener.Close() })
	return nil
}

// takeSuccessors hands over to whoever asks, one at a time, until one serves.
func (s *process) takeSuccessors(ctx context.Context) {
	for {
		conn, err := s.next.listener.AcceptUnix()
		if err != nil {
			return // closed
		}
		stop := context.AfterFunc(ctx, func() { conn.Close() })
		s.next.handing.Store(true)
		err = s.handOver(conn)
		s.next.handing.Store(false)
		stop()
		if err == nil {
			// Left open: that it closes tells the successor that nothing is answered
			// from here any more.
			s.next.to = conn
			close(s.next.succeeded)
			return
		}
		conn.Close()
		if ctx.Err() != nil {
			return
		}
		s.logger.Error("a successor did not take over: this process continues", "error", err)
		select {
		case s.next.lost <- struct{}{}:
		default:
		}
	}
}

// handOver gives the node to a successor and returns once that one serves.
func (s *process) handOver(conn *net.UnixConn) error {
	conn.SetReadDeadline(time.Now().Add(drainTime))
	m, file, err := receiveHand(conn)
	if err != nil {
		return err
	}
	if file != nil {
		file.Close()
	}
	if s.removed.Load() != nil {
		reason := "the node was removed from the cluster, and does not answer: there is nothing to take over"
		return errors.Join(errors.New(reason), sendHand(conn, handMessage{Kind: handRefused, PID: os.Getpid(), Reason: reason}, nil))
	}
	if m.Kind != handTakeOver || m.Version != handVersion {
		reason := fmt.Sprintf("hand-over %q of version %d is not supported: stop this process and start the other", m.Kind, m.Version)
		return errors.Join(errors.New(reason), sendHand(conn, handMessage{Kind: handRefused, PID: os.Getpid(), Reason: reason}, nil))
	}
	// A process that has left the cluster needs any successor, or its DNS answers grow stale.
	if err := checkSuccessorKEKs(s.node.State(), s.keks, m.KEKs); err != nil && m.KEKs != nil && !s.needsSuccessor() {
		return errors.Join(err, sendHand(conn, handMessage{Kind: handRefused, PID: os.Getpid(), Reason: err.Error()}, nil))
	}
	s.logger.Info("handing over", "to", m.PID)
	sockets, err := s.dns.Load().Sockets()
	if err != nil {
		return err
	}
	for _, socket := range sockets {
		err = errors.Join(err, sendHand(conn, handMessage{Kind: handSocket, TCP: socket.TCP, Address: socket.Address}, socket.File), socket.File.Close())
	}
	if err == nil {
		err = sendHand(conn, handMessage{Kind: handLock}, s.next.lock)
	}
	if err != nil {
		return err
	}
	if err := s.release(); err != nil {
		s.logger.Warn("letting go of the node", "error", err)
	}
	if err := sendHand(conn, handMessage{Kind: handReleased, PID: os.Getpid()}, nil); err != nil {
		return err
	}
	if m, err = s.awaitServing(conn); err != nil {
		return fmt.Errorf("before it served: %w", err)
	}
	if m.Kind != handServing {
		return fmt.Errorf("it said %q before it served", m.Kind)
	}
	// systemd follows the successor from now on (sd_notify(3)).
	if err := notify(fmt.Sprintf("MAINPID=%d", m.PID)); err != nil {
		s.logger.Warn("service manager not told", "error", err)
	}
	s.logger.Info("handed over", "to", m.PID)
	return nil
}

// awaitServing waits until the new process answers. When the new process is ready, this one stops
// reading the sockets. If the new process then takes too long, this one reads them again, and both
// answer.
func (s *process) awaitServing(conn *net.UnixConn) (m handMessage, err error) {
	conn.SetReadDeadline(time.Time{}) // a large state takes its time; should it end, so does the connection
	if m, _, err = receiveHand(conn); err != nil || m.Kind != handReady {
		return m, err
	}
	dns := s.dns.Load()
	ctx, cancel := context.WithTimeout(context.Background(), pauseTime)
	defer cancel()
	if err := dns.Pause(ctx); err != nil {
		s.logger.Warn("handing over", "error", err)
	}
	err = sendHand(conn, handMessage{Kind: handPaused, PID: os.Getpid()}, nil)
	if err == nil {
		conn.SetReadDeadline(time.Now().Add(pauseTime))
		m, _, err = receiveHand(conn)
	}
	if err == nil && m.Kind == handServing {
		return m, nil
	}
	dns.Resume()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		conn.SetReadDeadline(time.Time{})
		m, _, err = receiveHand(conn)
	}
	return m, err
}

// wantSuccessors asks for a new process at SIGHUP. It asks again and again while only a new process
// can help: if the node is fenced off, or if a new process took over the data directory and died.
//
// If this program is too old for the cluster's data, and no newer one takes over, this process ends. Its
// answers would grow old forever, while other nodes have the right ones. The supervisor then starts
// what is installed, which says what to install, or answers.
func (s *process) wantSuccessors(ctx context.Context) {
	fenced := s.node.Fenced()
	pause := successorPause
	var again, tooOld <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.next.succeeded:
			return
		case <-s.next.hangup:
			pause = successorPause
			if !s.needsSuccessor() && s.checkConfig(ctx) != nil {
				continue // the check "configuration" says why
			}
		case <-fenced:
			fenced = nil
			if s.node.CheckRelease() != nil {
				tooOld = time.After(tooOldTime)
			}
		case <-tooOld:
			if !s.next.handing.Load() {
				s.over <- s.node.CheckRelease()
				return
			}
			tooOld = time.After(successorPause)
			continue
		case <-s.next.lost:
			if !s.needsSuccessor() {
				continue
			}
			again = time.After(pause)
			continue
		case <-again:
		}
		if err := s.startSuccessor(); err != nil {
			s.logger.Error("asking for a successor", "error", err)
		}
		again = nil
		if s.needsSuccessor() {
			again = time.After(pause)
			pause = min(2*pause, successorPauseMax)
		}
	}
}

func (s *process) needsSuccessor() bool {
	select {
	case <-s.node.Fenced():
		return true
	default:
		return s.next.released.Load()
	}
}

// startSuccessor starts this program anew, or asks the supervisor to. It does
// nothing while a successor is on its way.
func (s *process) startSuccessor() error {
	if s.next.ask != nil {
		_, err := s.next.ask.Write([]byte{'\n'})
		return err
	}
	if !s.next.underWay.CompareAndSwap(false, true) {
		return nil
	}
	// The path, not the file that runs: an upgrade has put another one there.
	program, err := os.Executable()
	if err != nil {
		s.next.underWay.Store(false)
		return err
	}
	c := exec.Command(program, "serve", "--take-over", "--config", s.next.config)
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	if err := c.Start(); err != nil {
		s.next.underWay.Store(false)
		return err
	}
	s.logger.Info("successor started", "pid", c.Process.Pid)
	s.shortfalls.note("reload", nil)
	go func() {
		// Its end after it took over is not seen here: this process is gone by then.
		err := c.Wait()
		s.next.underWay.Store(false)
		s.shortfall("reload", fmt.Errorf("the last reload failed, and this node runs as before: the new process ended before it took over (%v): see the log", err))
		select {
		case s.next.lost <- struct{}{}:
		default:
		}
	}()
	return nil
}

// release stops everything but DNS. First the node hands over leadership, so that the cluster can go on
// writing. Then running requests end, and the log and the node link close.
func (s *process) release() error {
	if s.next.released.Swap(true) {
		return nil
	}
	ctx := context.Background() // the one that ended is why we stop
	var errs []error
	if s.node != nil && s.node.Leader() == s.config.ID {
		bounded, cancel := context.WithTimeout(ctx, transferTime)
		if err := s.node.Members.TransferLeadership(bounded, ""); err != nil {
			s.logger.Info("leadership not handed over", "error", err)
		}
		cancel()
	}
	s.halt()
	s.tasks.Wait()
	if s.inbox != nil {
		errs = append(errs, s.inbox.Close())
	}
	for _, listening := range []*listen.Server{s.pages, s.api} {
		if listening != nil {
			drain, cancel := context.WithTimeout(ctx, drainTime)
			errs = append(errs, listening.Close(drain))
			cancel()
		}
	}
	if s.node != nil {
		s.node.Serving.SetListening(false)
		closing, cancel := context.WithTimeout(ctx, closeTime)
		errs = append(errs, s.node.Close(closing))
		cancel()
	}
	return errors.Join(errs...)
}
