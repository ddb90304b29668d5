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
type handoverState struct {
	configPath     string         // the node's file, for the successor's command line
	supervisorPipe *os.File       // asks whoever started us; nil: we start it ourselves
	hangup         chan os.Signal // SIGHUP, from the beginning: it must not end us

	listener      *net.UnixListener
	lock          *os.File
	predecessor   *predecessor  // until we serve; nil: a first start
	successorConn *net.UnixConn // the successor that serves

	released            atomic.Bool   // log, link and API are given up
	successorFailed     chan struct{} // a successor ended before it served
	isSuccessorStarting atomic.Bool   // a successor is being started
	isHandingOver       atomic.Bool   // a successor is taking over
	completed           chan struct{} // closed when a successor serves
	wg                  sync.WaitGroup
}

const (
	minSuccessorBackoff = time.Second // before another is started, doubled up to
	maxSuccessorBackoff = time.Minute

	// tooOldTime is how long a process whose program is too old still answers DNS. It is time for a
	// newer program, if one is installed, to take over without losing a query.
	outdatedGracePeriod = 30 * time.Second
)

func newHandoverState(configPath string, supervisorFD int) *handoverState {
	h := &handoverState{configPath: configPath, hangup: make(chan os.Signal, 1), successorFailed: make(chan struct{}, 1), completed: make(chan struct{})}
	signal.Notify(h.hangup, syscall.SIGHUP)
	if supervisorFD > 0 {
		unix.CloseOnExec(supervisorFD)
		h.supervisorPipe = os.NewFile(uintptr(supervisorFD), "supervisor")
	}
	return h
}

// Close gives up the directory, and tells a successor that nothing is answered from
// here any more.
func (h *handoverState) Close() error {
	signal.Stop(h.hangup)
	var errs []error
	if h.predecessor != nil && h.predecessor.sockets != nil {
		errs = append(errs, h.predecessor.Close())
	}
	if h.lock != nil {
		errs = append(errs, h.lock.Close())
	}
	if h.successorConn != nil {
		errs = append(errs, h.successorConn.Close())
	}
	return errors.Join(errs...)
}

// claim makes the data directory this process's own: taken over from the one
// that runs the node where that is wanted, else by its lock.
func (p *process) acquireDataDir(ctx context.Context) error {
	var err error
	if p.takeOver {
		if p.handover.predecessor, err = requestHandover(ctx, p.config.DataDir, kekFingerprints(p.keks)); err != nil {
			return err
		}
	}
	if prev := p.handover.predecessor; prev != nil {
		p.logger.Info("taking over", "from", prev.pid, "sockets", len(prev.sockets))
		p.handover.lock, prev.lock = prev.lock, nil
		return nil
	}
	if p.handover.lock, err = lockDataDir(p.config.DataDir); errors.Is(err, errDataDirLocked) {
		return fmt.Errorf("%w, or, once it is ready, take over from it with --take-over (SIGHUP to it does that too)", err)
	} else if err != nil {
		return err
	}
	p.recordPID()
	return nil
}

// sign writes down which process the node is, for people and supervisors. A node
// answers without it, on a full disk too.
func (p *process) recordPID() {
	if err := errors.Join(writeLockPID(p.handover.lock), p.writePIDFile()); err != nil {
		p.logger.Error("writing down which process this node is", "error", err)
	}
}

// installed ends a take-over: this process answers, its predecessor may end.
func (p *process) finishTakeOver(ctx context.Context) {
	prev := p.handover.predecessor
	if prev == nil {
		return
	}
	prev.sockets = nil // zone.Listen closed them
	// This comes before the old process may end. When it ends, it removes the pid file if that
	// still names the old process, and could otherwise remove ours.
	p.recordPID()
	err := prev.confirmServing()
	if err != nil {
		// It ended by itself, or is stuck: both ways we serve.
		p.logger.Warn("predecessor not told that it may end", "pid", prev.pid, "error", err)
	}
	p.tasks.Go(func() {
		if prev.waitForExit(ctx) {
			p.dns.Load().TakeSocketOwnership()
		}
	})
}

// succeed starts what brings a successor and what lets it take over; both end
// with ctx.
func (p *process) enableReloads(ctx context.Context) error {
	var err error
	if p.handover.listener, err = listenForSuccessor(p.config.DataDir); errors.Is(err, errors.ErrUnsupported) {
		return nil
	} else if err != nil && p.hasData {
		p.reportProblem("successor", fmt.Errorf("%w: this node cannot reload, only restart", err))
		return nil
	} else if err != nil {
		return err
	}
	p.handover.wg.Go(func() { p.acceptSuccessors(ctx) })
	p.handover.wg.Go(func() { p.startSuccessorsAsNeeded(ctx) })
	context.AfterFunc(ctx, func() { p.handover.listener.Close() })
	return nil
}

// takeSuccessors hands over to whoever asks, one at a time, until one serves.
func (p *process) acceptSuccessors(ctx context.Context) {
	for {
		conn, err := p.handover.listener.AcceptUnix()
		if err != nil {
			return // closed
		}
		stop := context.AfterFunc(ctx, func() { conn.Close() })
		p.handover.isHandingOver.Store(true)
		err = p.handOver(conn)
		p.handover.isHandingOver.Store(false)
		stop()
		if err == nil {
			// Left open: that it closes tells the successor that nothing is answered
			// from here any more.
			p.handover.successorConn = conn
			close(p.handover.completed)
			return
		}
		conn.Close()
		if ctx.Err() != nil {
			return
		}
		p.logger.Error("a successor did not take over: this process continues", "error", err)
		select {
		case p.handover.successorFailed <- struct{}{}:
		default:
		}
	}
}

// handOver gives the node to a successor and returns once that one serves.
func (p *process) handOver(conn *net.UnixConn) error {
	conn.SetReadDeadline(time.Now().Add(drainTimeout))
	m, file, err := receiveHandoverMessage(conn)
	if err != nil {
		return err
	}
	if file != nil {
		file.Close()
	}
	if p.removalReason.Load() != nil {
		reason := "the node was removed from the cluster, and does not answer: there is nothing to take over"
		return errors.Join(errors.New(reason), sendHandoverMessage(conn, handoverMessage{Kind: msgRefused, PID: os.Getpid(), Reason: reason}, nil))
	}
	if m.Kind != msgTakeOver || m.Version != handoverVersion {
		reason := fmt.Sprintf("hand-over %q of version %d is not supported: stop this process and start the other", m.Kind, m.Version)
		return errors.Join(errors.New(reason), sendHandoverMessage(conn, handoverMessage{Kind: msgRefused, PID: os.Getpid(), Reason: reason}, nil))
	}
	// A process that has left the cluster needs any successor, or its DNS answers grow stale.
	if err := checkSuccessorKEKs(p.node.State(), p.keks, m.KEKs); err != nil && m.KEKs != nil && !p.needsSuccessor() {
		return errors.Join(err, sendHandoverMessage(conn, handoverMessage{Kind: msgRefused, PID: os.Getpid(), Reason: err.Error()}, nil))
	}
	p.logger.Info("handing over", "to", m.PID)
	sockets, err := p.dns.Load().Sockets()
	if err != nil {
		return err
	}
	for _, socket := range sockets {
		err = errors.Join(err, sendHandoverMessage(conn, handoverMessage{Kind: msgSocket, TCP: socket.TCP, Address: socket.Address}, socket.File), socket.File.Close())
	}
	if err == nil {
		err = sendHandoverMessage(conn, handoverMessage{Kind: msgLock}, p.handover.lock)
	}
	if err != nil {
		return err
	}
	if err := p.releaseNode(); err != nil {
		p.logger.Warn("letting go of the node", "error", err)
	}
	if err := sendHandoverMessage(conn, handoverMessage{Kind: msgReleased, PID: os.Getpid()}, nil); err != nil {
		return err
	}
	if m, err = p.awaitServing(conn); err != nil {
		return fmt.Errorf("before it served: %w", err)
	}
	if m.Kind != msgServing {
		return fmt.Errorf("it said %q before it served", m.Kind)
	}
	// systemd follows the successor from now on (sd_notify(3)).
	if err := sdNotify(fmt.Sprintf("MAINPID=%d", m.PID)); err != nil {
		p.logger.Warn("service manager not told", "error", err)
	}
	p.logger.Info("handed over", "to", m.PID)
	return nil
}

// awaitServing waits until the new process answers. When the new process is ready, this one stops
// reading the sockets. If the new process then takes too long, this one reads them again, and both
// answer.
func (p *process) awaitServing(conn *net.UnixConn) (m handoverMessage, err error) {
	conn.SetReadDeadline(time.Time{}) // a large state takes its time; should it end, so does the connection
	if m, _, err = receiveHandoverMessage(conn); err != nil || m.Kind != msgReady {
		return m, err
	}
	dns := p.dns.Load()
	ctx, cancel := context.WithTimeout(context.Background(), pauseTimeout)
	defer cancel()
	if err := dns.Pause(ctx); err != nil {
		p.logger.Warn("handing over", "error", err)
	}
	err = sendHandoverMessage(conn, handoverMessage{Kind: msgPaused, PID: os.Getpid()}, nil)
	if err == nil {
		conn.SetReadDeadline(time.Now().Add(pauseTimeout))
		m, _, err = receiveHandoverMessage(conn)
	}
	if err == nil && m.Kind == msgServing {
		return m, nil
	}
	dns.Resume()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		conn.SetReadDeadline(time.Time{})
		m, _, err = receiveHandoverMessage(conn)
	}
	return m, err
}

// wantSuccessors asks for a new process at SIGHUP. It asks again and again while only a new process
// can help: if the node is fenced off, or if a new process took over the data directory and died.
//
// If this program is too old for the cluster's data, and no newer one takes over, this process ends. Its
// answers would grow old forever, while other nodes have the right ones. The supervisor then starts
// what is installed, which says what to install, or answers.
func (p *process) startSuccessorsAsNeeded(ctx context.Context) {
	fenced := p.node.Fenced()
	backoff := minSuccessorBackoff
	var retry, outdated <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.handover.completed:
			return
		case <-p.handover.hangup:
			backoff = minSuccessorBackoff
			if !p.needsSuccessor() && p.runConfigCheck(ctx) != nil {
				continue // the check "configuration" says why
			}
		case <-fenced:
			fenced = nil
			if p.node.CheckRelease() != nil {
				outdated = time.After(outdatedGracePeriod)
			}
		case <-outdated:
			if !p.handover.isHandingOver.Load() {
				p.exitErr <- p.node.CheckRelease()
				return
			}
			outdated = time.After(minSuccessorBackoff)
			continue
		case <-p.handover.successorFailed:
			if !p.needsSuccessor() {
				continue
			}
			retry = time.After(backoff)
			continue
		case <-retry:
		}
		if err := p.startSuccessor(); err != nil {
			p.logger.Error("asking for a successor", "error", err)
		}
		retry = nil
		if p.needsSuccessor() {
			retry = time.After(backoff)
			backoff = min(2*backoff, maxSuccessorBackoff)
		}
	}
}

func (p *process) needsSuccessor() bool {
	select {
	case <-p.node.Fenced():
		return true
	default:
		return p.handover.released.Load()
	}
}

// startSuccessor starts this program anew, or asks the supervisor to. It does
// nothing while a successor is on its way.
func (p *process) startSuccessor() error {
	if p.handover.supervisorPipe != nil {
		_, err := p.handover.supervisorPipe.Write([]byte{'\n'})
		return err
	}
	if !p.handover.isSuccessorStarting.CompareAndSwap(false, true) {
		return nil
	}
	// The path, not the file that runs: an upgrade has put another one there.
	program, err := os.Executable()
	if err != nil {
		p.handover.isSuccessorStarting.Store(false)
		return err
	}
	cmd := exec.Command(program, "serve", "--take-over", "--config", p.handover.configPath)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		p.handover.isSuccessorStarting.Store(false)
		return err
	}
	p.logger.Info("successor started", "pid", cmd.Process.Pid)
	p.problems.set("reload", nil)
	go func() {
		// Its end after it took over is not seen here: this process is gone by then.
		err := cmd.Wait()
		p.handover.isSuccessorStarting.Store(false)
		p.reportProblem("reload", fmt.Errorf("the last reload failed, and this node runs as before: the new process ended before it took over (%v): see the log", err))
		select {
		case p.handover.successorFailed <- struct{}{}:
		default:
		}
	}()
	return nil
}

// release stops everything but DNS. First the node hands over leadership, so that the cluster can go on
// writing. Then running requests end, and the log and the node link close.
func (p *process) releaseNode() error {
	if p.handover.released.Swap(true) {
		return nil
	}
	ctx := context.Background() // the one that ended is why we stop
	var errs []error
	if p.node != nil && p.node.Leader() == p.config.ID {
		transferCtx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		if err := p.node.Members.TransferLeadership(transferCtx, ""); err != nil {
			p.logger.Info("leadership not handed over", "error", err)
		}
		cancel()
	}
	p.cancelTasks()
	p.tasks.Wait()
	if p.inbox != nil {
		errs = append(errs, p.inbox.Close())
	}
	for _, server := range []*listen.Server{p.pages, p.api} {
		if server != nil {
			drainCtx, cancel := context.WithTimeout(ctx, drainTimeout)
			errs = append(errs, server.Close(drainCtx))
			cancel()
		}
	}
	if p.node != nil {
		p.node.Serving.SetListening(false)
		closeCtx, cancel := context.WithTimeout(ctx, closeTimeout)
		errs = append(errs, p.node.Close(closeCtx))
		cancel()
	}
	return errors.Join(errs...)
}
