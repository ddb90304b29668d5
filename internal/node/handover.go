package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"authd/zone"
)

// An old process hands its node over to a new one. Both speak over a Unix socket in the data directory:
//
//  1. The new process asks. The old one gives it the DNS sockets and the lock on the directory, leaves Raft
//     and closes its stores. It still answers DNS.
//  2. The new process builds its state from the disk, and says that it is ready.
//  3. The old process stops reading the sockets, and says so. Queries wait in the sockets.
//  4. The new process begins to answer from the same sockets, and says so. The old one ends.
//
// So no query is lost, and no answer is older than the one before it. If the new process fails, the
// old one goes on answering, and asks for another.
//
// SO_REUSEPORT alone would lose the queries that wait in the socket that closes. A process
// starts its successor itself, because systemd starts none while the first one lives. The lock
// travels with the sockets, so no other process can take the directory in between.
//
// Until the successor serves, answers are those of the beginning of the handover, and the
// machine needs twice the memory. So the successor confirms no index before the first process
// has ended.

// handMessage is one packet between the two.
type handoverMessage struct {
	Kind    string         `json:"kind"`
	Version int            `json:"version,omitempty"` // of handTakeOver
	PID     int            `json:"pid,omitempty"`     // of the sender
	TCP     bool           `json:"tcp,omitempty"`     // of handSocket, which carries a descriptor
	Address netip.AddrPort `json:"address,omitzero"`
	Reason  string         `json:"reason,omitempty"` // of handRefused

	// KEKs is the result of kekFingerprints in handTakeOver. It is empty if the successor has no
	// keys, and nil if it does not report them.
	KEKs map[uint16]uint64 `json:"keks,omitzero"`
}

// The kinds, in the order in which they are said. Spoken between releases: never
// give one another meaning.
const (
	msgTakeOver = "take-over" // successor: let go
	msgRefused  = "refused"   // predecessor: no, and why
	msgSocket   = "socket"    // predecessor: with a DNS socket
	msgLock     = "lock"      // predecessor: with the locked file of the directory
	msgReleased = "released"  // predecessor: log and link are free
	msgReady    = "ready"     // successor: stop reading the sockets
	msgPaused   = "paused"    // predecessor: done; they are yours
	msgServing  = "serving"   // successor: end
)

const (
	handoverVersion        = 1
	maxHandoverMessageSize = 4096
	maxHandoverMessages    = 4096 // more sockets than a node can have
	// handPatience is how long a predecessor may take to hand over leadership, end
	// running requests and close its stores.
	releaseTimeout = leadershipTransferTimeout + drainTimeout + closeTimeout + 5*time.Second

	// pauseTime is how long the sockets may be without a reader: it is some
	// milliseconds, and queries wait in them.
	pauseTimeout = time.Second
	// handRoom is the least that a log needs to begin.
	minHandoverDiskSpace = 4 << 20

	lockFile           = "lock"
	lockFileSize       = 16
	handoverSocketFile = "successor"
)

// errInUse is that another process has the data directory.
var errDataDirLocked = errors.New("stop it first")

// lockData keeps two processes out of one data directory.
func lockDataDir(dir string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("making data directory: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_RDWR|os.O_CREATE, 0o600)
	if errors.Is(err, unix.EROFS) {
		return nil, fmt.Errorf("the file system of data_dir %s is read-only, and a node must write there to answer DNS. "+
			"Linux does that to a disk with errors: see dmesg. Mount it again for writing, or replace the disk: docs/runbook.md says how", dir)
	}
	if err != nil {
		return nil, fmt.Errorf("locking data directory: %w", err)
	}
	err = unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if err == nil {
		_ = writeLockPID(f) // for people; a full disk is no reason not to start
		return f, nil
	}
	defer f.Close()
	if !errors.Is(err, unix.EWOULDBLOCK) {
		return nil, fmt.Errorf("locking data directory: %w", err)
	}
	holder := "another process"
	text := make([]byte, lockFileSize)
	n, _ := f.ReadAt(text, 0) // what it says is only for people
	if pid, err := strconv.Atoi(strings.TrimSpace(string(text[:n]))); err == nil {
		holder = "process " + strconv.Itoa(pid)
	}
	return nil, fmt.Errorf("%s is in use by %s: %w", dir, holder, errDataDirLocked)
}

// signLock writes into the lock who holds it, always over the same bytes: a file
// that was cut could not be written again where the disk has become full.
func writeLockPID(f *os.File) error {
	if _, err := fmt.Fprintf(io.NewOffsetWriter(f, 0), "%-*d\n", lockFileSize-1, os.Getpid()); err != nil {
		return fmt.Errorf("signing the lock on the data directory: %w", err)
	}
	return nil
}

// predecessor is a process that handed its node over and waits for us to serve.
type predecessor struct {
	conn    *net.UnixConn
	pid     int
	lock    *os.File
	sockets []zone.Socket
	exited  chan struct{} // closed once it answers no more
}

// takeOver asks the process that runs the node in a directory to let go; nil
// where there is none.
func requestHandover(ctx context.Context, dir string, keks map[uint16]uint64) (*predecessor, error) {
	address, cleanup, err := handoverSocketAddr(dir)
	if err != nil {
		if errors.Is(err, os.ErrNotExist) || errors.Is(err, errors.ErrUnsupported) {
			return nil, nil
		}
		return nil, fmt.Errorf("taking over: %w", err)
	}
	defer cleanup()
	conn, err := net.DialUnix(address.Net, nil, address)
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("taking over: %w", err)
	}
	// Before the one that runs lets go: a successor without room is fenced off at once.
	if free, err := freeDiskSpace(dir); err == nil && free < minHandoverDiskSpace {
		conn.Close()
		return nil, fmt.Errorf("taking over: %d bytes are free on the disk of %s, %d are needed: make room, then it is tried again", free, dir, minHandoverDiskSpace)
	}
	stop := context.AfterFunc(ctx, func() { conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	p := &predecessor{conn: conn, exited: make(chan struct{})}
	if err := p.receiveResources(keks); err != nil {
		p.Close()
		return nil, fmt.Errorf("taking over: %w", err)
	}
	return p, nil
}

// freeRoom is the bytes that are free where a directory is.
func freeDiskSpace(dir string) (uint64, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return 0, err
	}
	return fs.Bavail * uint64(fs.Bsize), nil
}

// receive asks, and takes what comes until the node is free.
func (p *predecessor) receiveResources(keks map[uint16]uint64) error {
	if err := sendHandoverMessage(p.conn, handoverMessage{Kind: msgTakeOver, Version: handoverVersion, PID: os.Getpid(), KEKs: keks}, nil); err != nil {
		return err
	}
	p.conn.SetReadDeadline(time.Now().Add(releaseTimeout))
	for range maxHandoverMessages {
		m, file, err := receiveHandoverMessage(p.conn)
		if err != nil {
			return fmt.Errorf("the running process did not let go: %w", err)
		}
		switch {
		case m.Kind == msgSocket && file != nil:
			p.sockets = append(p.sockets, zone.Socket{TCP: m.TCP, Address: m.Address, File: file})
			continue
		case m.Kind == msgLock && file != nil && p.lock == nil:
			p.lock = file
			continue
		case file != nil:
			file.Close()
		}
		switch m.Kind {
		case msgRefused:
			return fmt.Errorf("process %d refuses: %s", m.PID, m.Reason)
		case msgReleased:
			if p.lock == nil {
				return fmt.Errorf("process %d did not hand over the lock on the data directory", m.PID)
			}
			p.pid = m.PID
			return nil
		}
	}
	return errors.New("the running process does not exit")
}

// ready has the predecessor stop reading, so that no answer is older than one that we
// gave before it.
func (p *predecessor) requestPause() error {
	if err := sendHandoverMessage(p.conn, handoverMessage{Kind: msgReady, PID: os.Getpid()}, nil); err != nil {
		return err
	}
	p.conn.SetReadDeadline(time.Now().Add(2 * pauseTimeout))
	m, file, err := receiveHandoverMessage(p.conn)
	if file != nil {
		file.Close()
	}
	if err == nil && m.Kind != msgPaused {
		err = fmt.Errorf("it said %q", m.Kind)
	}
	return err
}

// serving tells the predecessor that it may end.
func (p *predecessor) confirmServing() error {
	return sendHandoverMessage(p.conn, handoverMessage{Kind: msgServing, PID: os.Getpid()}, nil)
}

// await returns when the predecessor has ended, which closes its end of the
// connection, or ctx is done: false.
func (p *predecessor) waitForExit(ctx context.Context) bool {
	stop := context.AfterFunc(ctx, func() { p.conn.Close() })
	defer stop()
	p.conn.SetReadDeadline(time.Time{})
	for {
		if _, err := p.conn.Read(make([]byte, maxHandoverMessageSize)); err != nil {
			break
		}
	}
	p.conn.Close()
	if ctx.Err() != nil {
		return false
	}
	close(p.exited)
	return true
}

// Close gives up what was not used. The predecessor, where it was not told
// otherwise, goes on answering.
func (p *predecessor) Close() error {
	for _, s := range p.sockets {
		s.File.Close()
	}
	p.sockets = nil
	if p.lock != nil {
		p.lock.Close()
	}
	return p.conn.Close()
}

// listenSuccessor takes successors in.
func listenForSuccessor(dir string) (*net.UnixListener, error) {
	address, cleanup, err := handoverSocketAddr(dir)
	if err != nil {
		return nil, fmt.Errorf("listening for a successor: %w", err)
	}
	defer cleanup()
	// What is there is of a process that ended, or of the one we took over from: the
	// directory is ours.
	if err := os.Remove(filepath.Join(dir, handoverSocketFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("listening for a successor: %w", err)
	}
	l, err := net.ListenUnix(address.Net, address)
	if err != nil {
		return nil, fmt.Errorf("listening for a successor: %w", err)
	}
	// By the time this one closes, the name is the successor's.
	l.SetUnlinkOnClose(false)
	if err := os.Chmod(filepath.Join(dir, handoverSocketFile), 0o600); err != nil {
		l.Close()
		return nil, fmt.Errorf("listening for a successor: %w", err)
	}
	return l, nil
}

func sendHandoverMessage(c *net.UnixConn, m handoverMessage, file *os.File) error {
	text, err := json.Marshal(m)
	if err != nil {
		return err
	}
	var rights []byte
	if file != nil {
		raw, err := file.SyscallConn() // Fd would make the socket block
		if err != nil {
			return err
		}
		if err := raw.Control(func(fd uintptr) { rights = unix.UnixRights(int(fd)) }); err != nil {
			return err
		}
	}
	c.SetWriteDeadline(time.Now().Add(drainTimeout))
	_, _, err = c.WriteMsgUnix(text, rights, nil)
	return err
}

// receiveHand reads one packet, and the descriptor that it carries.
func receiveHandoverMessage(c *net.UnixConn) (m handoverMessage, file *os.File, err error) {
	text, rights := make([]byte, maxHandoverMessageSize), make([]byte, unix.CmsgSpace(4))
	n, oobn, _, _, err := c.ReadMsgUnix(text, rights)
	if err != nil {
		return m, nil, err
	}
	if file, err = parseFileRights(rights[:oobn]); err != nil {
		return m, nil, err
	}
	if err := json.Unmarshal(text[:n], &m); err != nil {
		if file != nil {
			file.Close()
		}
		return m, nil, fmt.Errorf("reading hand-over: %w", err)
	}
	return m, file, nil
}

func parseFileRights(rights []byte) (*os.File, error) {
	if len(rights) == 0 {
		return nil, nil
	}
	messages, err := unix.ParseSocketControlMessage(rights)
	if err != nil {
		return nil, fmt.Errorf("reading hand-over: %w", err)
	}
	for i := range messages {
		fds, err := unix.ParseUnixRights(&messages[i])
		if err != nil || len(fds) == 0 {
			continue
		}
		return os.NewFile(uintptr(fds[0]), "handed over"), nil
	}
	return nil, nil
}
