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

// handoverState tracks the replacement of this process by a new one, without losing a query. That
// happens on SIGHUP, for an upgrade or restart, and when the node is fenced, because only a new
// process can rejoin the cluster.
type handoverState struct {
	configPath     string         // passed on the successor's command line
	supervisorPipe *os.File       // if set, the supervisor starts successors on request
	sighup         chan os.Signal // registered early, so that SIGHUP never kills the process

	successorTimeout time.Duration // defaultSuccessorTimeout, except in tests

	listener      *net.UnixListener
	dataDirLock   *os.File
	predecessor   *predecessorProcess // nil unless this process took over from another
	successorConn *net.UnixConn       // set once a successor serves

	nodeReleased        atomic.Bool   // the log, peer connections and API are closed
	successorFailed     chan struct{} // signals that a successor exited before serving
	isSuccessorStarting atomic.Bool   // a successor has been started and has not exited
	isHandingOver       atomic.Bool   // handOver is running
	completed           chan struct{} // closed when a successor serves
	wg                  sync.WaitGroup
}

const (
	minSuccessorBackoff = time.Second // doubles after each attempt
	maxSuccessorBackoff = time.Minute

	// defaultSuccessorTimeout is how long a successor may take to load the state and catch up. Its
	// predecessor answers from a state that no longer changes in the meantime.
	defaultSuccessorTimeout = 10 * time.Minute

	// outdatedReleaseGracePeriod is how long a process keeps answering DNS after it finds that its
	// release is too old for the cluster's data. It gives a newer installed release time to take
	// over without losing a query.
	outdatedReleaseGracePeriod = 30 * time.Second
)

func newHandoverState(configPath string, supervisorFD int) *handoverState {
	h := &handoverState{configPath: configPath, successorTimeout: defaultSuccessorTimeout, sighup: make(chan os.Signal, 1), successorFailed: make(chan struct{}, 1), completed: make(chan struct{})}
	signal.Notify(h.sighup, syscall.SIGHUP)
	if supervisorFD > 0 {
		unix.CloseOnExec(supervisorFD)
		h.supervisorPipe = os.NewFile(uintptr(supervisorFD), "supervisor")
	}
	return h
}

// Close releases the data directory. It also closes the connection to the successor, which tells it
// that this process has stopped answering.
func (h *handoverState) Close() error {
	signal.Stop(h.sighup)
	var errs []error
	if h.predecessor != nil && h.predecessor.sockets != nil {
		errs = append(errs, h.predecessor.Close())
	}
	if h.dataDirLock != nil {
		errs = append(errs, h.dataDirLock.Close())
	}
	if h.successorConn != nil {
		errs = append(errs, h.successorConn.Close())
	}
	return errors.Join(errs...)
}

// acquireDataDir makes this process the owner of the data directory. With --take-over it gets the
// lock from the running process, if there is one. Otherwise it locks the directory itself.
func (p *process) acquireDataDir(ctx context.Context) error {
	var err error
	if p.takeOver {
		if p.handover.predecessor, err = requestHandover(ctx, p.config.DataDir, kekFingerprints(p.keks)); err != nil {
			return err
		}
	}
	if prev := p.handover.predecessor; prev != nil {
		p.logger.Info("taking over", "from", prev.pid, "sockets", len(prev.sockets))
		p.handover.dataDirLock, prev.lock = prev.lock, nil
		return nil
	}
	if p.handover.dataDirLock, err = lockDataDir(p.config.DataDir); errors.Is(err, errDataDirLocked) {
		return fmt.Errorf("%w, or, once it is ready, take over from it with --take-over or by sending it SIGHUP", err)
	} else if err != nil {
		return err
	}
	p.recordPID()
	return nil
}

// recordPID writes this process's PID to the lock and PID files, for operators and supervisors. It
// only logs errors, because the node must serve even on a full disk.
func (p *process) recordPID() {
	if err := errors.Join(writeLockPID(p.handover.dataDirLock), p.writePIDFile()); err != nil {
		p.logger.Error("cannot record the node's PID", "error", err)
	}
}

// finishTakeOver tells the predecessor, if there is one, that this process is serving and it may
// exit.
func (p *process) finishTakeOver(ctx context.Context) {
	prev := p.handover.predecessor
	if prev == nil {
		return
	}
	prev.sockets = nil // zone.Listen closed them
	// Record the PID first. On exit, the predecessor removes the PID file if it still has the old
	// PID, and could otherwise remove the new one.
	p.recordPID()
	err := prev.confirmServing()
	if err != nil {
		// The predecessor has exited or is stuck. Either way, this process serves.
		p.logger.Warn("cannot tell the predecessor to exit", "pid", prev.pid, "error", err)
	}
	p.tasks.Go(func() {
		if prev.waitForExit(ctx) {
			p.dns.Load().TakeSocketOwnership()
		}
	})
}

// enableHandover starts the goroutines that launch successors and hand over to them. They run until
// ctx is done.
func (p *process) enableHandover(ctx context.Context) error {
	var err error
	if p.handover.listener, err = listenForSuccessor(p.config.DataDir); errors.Is(err, errors.ErrUnsupported) {
		return nil
	} else if err != nil && p.hadDataAtStartup {
		p.reportConfigProblem("successor", fmt.Errorf("%w: this node cannot be reloaded, only restarted", err))
		return nil
	} else if err != nil {
		return err
	}
	p.handover.wg.Go(func() { p.acceptSuccessors(ctx) })
	p.handover.wg.Go(func() { p.startSuccessorsAsNeeded(ctx) })
	context.AfterFunc(ctx, func() { p.handover.listener.Close() })
	return nil
}

// acceptSuccessors hands over to processes that connect, one at a time, until one of them serves.
func (p *process) acceptSuccessors(ctx context.Context) {
	for {
		conn, err := p.handover.listener.AcceptUnix()
		if err != nil {
			return // the listener was closed
		}
		stop := context.AfterFunc(ctx, func() { conn.Close() })
		p.handover.isHandingOver.Store(true)
		err = p.handOver(conn)
		p.handover.isHandingOver.Store(false)
		stop()
		if err == nil {
			// Keep the connection open. Closing it tells the successor that this process has
			// stopped answering.
			p.handover.successorConn = conn
			close(p.handover.completed)
			return
		}
		conn.Close()
		if ctx.Err() != nil {
			return
		}
		p.logger.Error("handover failed; this process continues", "error", err)
		select {
		case p.handover.successorFailed <- struct{}{}:
		default:
		}
	}
}

// handOver passes the node to the successor on conn, and returns once the successor serves.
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
		reason := "the node was removed from the cluster, and does not serve DNS, so there is nothing to take over"
		return errors.Join(errors.New(reason), sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgRefused, PID: os.Getpid(), Reason: reason}, nil))
	}
	if m.Kind != handoverMsgRequest || m.Version != handoverProtocolVersion {
		reason := fmt.Sprintf("handover message %q of version %d is not supported: stop the running process, and then start the new one", m.Kind, m.Version)
		return errors.Join(errors.New(reason), sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgRefused, PID: os.Getpid(), Reason: reason}, nil))
	}
	// A process that has left the cluster accepts any successor, because its DNS answers would
	// otherwise grow stale.
	if err := checkSuccessorKEKs(p.node.State(), p.keks, m.KEKFingerprints); err != nil && m.KEKFingerprints != nil && !p.needsSuccessor() {
		return errors.Join(err, sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgRefused, PID: os.Getpid(), Reason: err.Error()}, nil))
	}
	p.logger.Info("handing over", "to", m.PID)
	sockets, err := p.dns.Load().Sockets()
	if err != nil {
		return err
	}
	for _, socket := range sockets {
		err = errors.Join(err, sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgDNSSocket, IsTCPSocket: socket.TCP, Address: socket.Address}, socket.File), socket.File.Close())
	}
	if err == nil {
		err = sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgLockFile}, p.handover.dataDirLock)
	}
	if err != nil {
		return err
	}
	if err := p.stopAllButDNS(); err != nil {
		p.logger.Warn("cannot release the node cleanly", "error", err)
	}
	if err := sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgNodeReleased, PID: os.Getpid()}, nil); err != nil {
		return err
	}
	if m, err = p.awaitSuccessorServing(conn); err != nil {
		return fmt.Errorf("wait for the successor to serve: %w", err)
	}
	if m.Kind != handoverMsgSuccessorServing {
		return fmt.Errorf("unexpected handover message %q from the successor", m.Kind)
	}
	// Make systemd track the successor from now on (sd_notify(3)).
	if err := sdNotify(fmt.Sprintf("MAINPID=%d", m.PID)); err != nil {
		p.logger.Warn("cannot notify the service manager", "error", err)
	}
	p.logger.Info("handed over", "to", m.PID)
	return nil
}

// awaitSuccessorServing waits until the successor answers DNS. Once the successor is ready, this
// process stops reading the sockets. If the successor then takes too long, this process resumes
// reading, and both answer. A successor that does not serve within the timeout is killed.
func (p *process) awaitSuccessorServing(conn *net.UnixConn) (m handoverMessage, err error) {
	deadline := time.Now().Add(p.handover.successorTimeout)
	conn.SetReadDeadline(deadline)
	defer func() {
		if errors.Is(err, os.ErrDeadlineExceeded) {
			// The successor holds the stores, so no other process can start until it has exited.
			err = errors.Join(err, killPeerProcess(conn))
		}
	}()
	if m, _, err = receiveHandoverMessage(conn); err != nil || m.Kind != handoverMsgPauseDNS {
		return m, err
	}
	dns := p.dns.Load()
	ctx, cancel := context.WithTimeout(context.Background(), handoverDNSPauseTimeout)
	defer cancel()
	if err := dns.Pause(ctx); err != nil {
		p.logger.Warn("cannot pause the DNS server for the handover", "error", err)
	}
	err = sendHandoverMessage(conn, handoverMessage{Kind: handoverMsgDNSPaused, PID: os.Getpid()}, nil)
	if err == nil {
		conn.SetReadDeadline(time.Now().Add(handoverDNSPauseTimeout))
		m, _, err = receiveHandoverMessage(conn)
	}
	if err == nil && m.Kind == handoverMsgSuccessorServing {
		return m, nil
	}
	dns.Resume()
	if errors.Is(err, os.ErrDeadlineExceeded) {
		conn.SetReadDeadline(deadline)
		m, _, err = receiveHandoverMessage(conn)
	}
	return m, err
}

// startSuccessorsAsNeeded starts a successor on SIGHUP. It also starts successors repeatedly, with
// backoff, while only a new process can help: when the node is fenced, or when a successor took
// over the data directory and died.
//
// If this release is too old for the cluster's data and no newer one takes over, it ends the
// process, whose answers would otherwise stay stale forever while other nodes serve current ones.
// The supervisor then starts the installed program, which either serves or reports which release to
// install.
func (p *process) startSuccessorsAsNeeded(ctx context.Context) {
	fenced := p.node.RestartNeeded()
	backoff := minSuccessorBackoff
	var retry, outdated <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.handover.completed:
			return
		case <-p.handover.sighup:
			backoff = minSuccessorBackoff
			if !p.needsSuccessor() && p.runConfigCheck(ctx) != nil {
				continue // the "config_not_applied" health check reports the error
			}
		case <-fenced:
			fenced = nil
			if p.node.CheckReleaseCompatible() != nil {
				outdated = time.After(outdatedReleaseGracePeriod)
			}
		case <-outdated:
			if !p.handover.isHandingOver.Load() {
				p.exitErr <- p.node.CheckReleaseCompatible()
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
			p.logger.Error("cannot start a successor", "error", err)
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
	case <-p.node.RestartNeeded():
		return true
	default:
		return p.handover.nodeReleased.Load()
	}
}

// startSuccessor starts a new process of the installed program, or asks the supervisor to. It
// starts none while an earlier successor is still running.
func (p *process) startSuccessor() error {
	if p.handover.supervisorPipe != nil {
		_, err := p.handover.supervisorPipe.Write([]byte{'\n'})
		return err
	}
	if !p.handover.isSuccessorStarting.CompareAndSwap(false, true) {
		return nil
	}
	// Run the program by its path, where an upgrade may have installed a new file.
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
		// Wait returns only if the successor failed. After a handover, this process exits first.
		err := cmd.Wait()
		p.handover.isSuccessorStarting.Store(false)
		p.reportConfigProblem("reload", fmt.Errorf("the last reload failed: the new process exited before it took over (%v). The previous process is still running. See the node's log", err))
		select {
		case p.handover.successorFailed <- struct{}{}:
		default:
		}
	}()
	return nil
}

// stopAllButDNS stops everything except DNS. It first transfers leadership, so that the cluster can
// keep accepting writes. It then drains requests and closes the log and the peer connections.
func (p *process) stopAllButDNS() error {
	if p.handover.nodeReleased.Swap(true) {
		return nil
	}
	ctx := context.Background() // the process's own context may already be done
	var errs []error
	if p.node != nil && p.node.Leader() == p.config.ID {
		transferCtx, cancel := context.WithTimeout(ctx, leadershipTransferTimeout)
		if err := p.node.Members.TransferLeadership(transferCtx, ""); err != nil {
			p.logger.Info("cannot transfer leadership", "error", err)
		}
		cancel()
	}
	p.cancelTasks()
	p.tasks.Wait()
	if p.dmarcInbox != nil {
		errs = append(errs, p.dmarcInbox.Close())
	}
	for _, server := range []*listen.Server{p.pagesServer, p.api} {
		if server != nil {
			drainCtx, cancel := context.WithTimeout(ctx, drainTimeout)
			errs = append(errs, server.Close(drainCtx))
			cancel()
		}
	}
	if p.node != nil {
		p.node.ServingNodes.SetListening(false)
		closeCtx, cancel := context.WithTimeout(ctx, storeCloseTimeout)
		errs = append(errs, p.node.Close(closeCtx))
		cancel()
	}
	return errors.Join(errs...)
}
