package agent

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"time"
)

// packetListener gives the milter library only packets that it can read. A malformed one would end the whole process, and a large one
// would take up to 512 MB.
type packetListener struct {
	net.Listener
	busy, idle time.Duration
	logger     *slog.Logger
}

const (
	// busyTime is for how long the agent waits for the rest of a message. The mail server has it already. Postfix waits as long for us.
	busyTime = 5 * time.Minute
	// sessionTime is for how long it waits while the mail server waits for its own client. Sendmail's library does the same.
	sessionTime = 2 * time.Hour
	// maxPacket bounds one header field or part of a body.
	maxPacket = 1 << 20
	// maxCommand bounds an SMTP command. Mail servers take a fourth of that.
	maxCommand = 8 << 10
	// sizeBytes has the size of a packet. Its command follows.
	sizeBytes = 4
)

func (l *packetListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &packetConn{Conn: c, limits: l, in: bufio.NewReaderSize(c, maxCommand), busy: true}, nil
}

type packetConn struct {
	net.Conn
	limits *packetListener
	in     *bufio.Reader
	out    []byte // replies that the mail server does not wait for yet
	rest   int    // bytes of the packet that the library has not read
	busy   bool   // the next packet comes at once
}

// SetReadDeadline does nothing: the library waits for one second only, and a busy machine needs more.
func (c *packetConn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline does nothing: next has a deadline for both.
func (c *packetConn) SetWriteDeadline(time.Time) error { return nil }

// Write keeps a reply until the agent waits for the mail server. The library writes each in two parts, and each part would wake the mail
// server.
func (c *packetConn) Write(part []byte) (int, error) {
	c.out = append(c.out, part...)
	return len(part), nil
}

func (c *packetConn) Read(to []byte) (int, error) {
	if c.rest == 0 {
		if err := c.next(); err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
				c.limits.logger.Warn("closing the connection of a mail server", "error", err)
			}
			return 0, io.EOF
		}
	}
	n, err := c.in.Read(to[:min(len(to), c.rest)])
	c.rest -= n
	return n, err
}

// next waits for a packet, and checks what the library doesn't.
func (c *packetConn) next() error {
	if !c.arrived() {
		if err := c.turn(); err != nil {
			return err
		}
	}
	head, err := c.in.Peek(sizeBytes)
	if err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(head)
	if size < 1 || size > maxPacket {
		return fmt.Errorf("a packet of %d bytes: this is not the milter protocol", size)
	}
	if head, err = c.in.Peek(sizeBytes + 1); err != nil {
		return err
	}
	command := rune(head[sizeBytes])
	c.rest = sizeBytes + int(size)
	c.busy = !strings.ContainsRune("CHMRTEA", command) // after these, the mail server's client is next
	if !strings.ContainsRune("CMR", command) {
		return nil
	}
	packet, err := c.in.Peek(c.rest)
	if err != nil {
		return fmt.Errorf("command %c: %w", command, err)
	}
	_, after, ended := bytes.Cut(packet[sizeBytes+1:], []byte{0})
	if !ended || command == 'C' && len(after) == 0 {
		return fmt.Errorf("command %c is incomplete", command)
	}
	return nil
}

// arrived says whether the next packet is here already.
func (c *packetConn) arrived() bool {
	if c.in.Buffered() < sizeBytes {
		return false
	}
	head, err := c.in.Peek(sizeBytes)
	return err == nil && uint64(c.in.Buffered()) >= sizeBytes+uint64(binary.BigEndian.Uint32(head))
}

// turn sends all replies: now it is the mail server's turn.
func (c *packetConn) turn() error {
	wait := c.limits.idle
	if c.busy {
		wait = c.limits.busy
	}
	if err := c.Conn.SetDeadline(time.Now().Add(wait)); err != nil || len(c.out) == 0 {
		return err
	}
	_, err := c.Conn.Write(c.out)
	c.out = c.out[:0]
	return err
}
