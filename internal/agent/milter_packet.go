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
	busyTimeout, idleTimeout time.Duration
	logger                   *slog.Logger
}

const (
	// busyTime is for how long the agent waits for the rest of a message. The mail server has it already. Postfix waits as long for us.
	milterBusyTimeout = 5 * time.Minute
	// sessionTime is for how long it waits while the mail server waits for its own client. Sendmail's library does the same.
	milterIdleTimeout = 2 * time.Hour
	// maxPacket bounds one header field or part of a body.
	maxPacketBytes = 1 << 20
	// maxCommand bounds an SMTP command. Mail servers take a fourth of that.
	maxCommandBytes = 8 << 10
	// sizeBytes has the size of a packet. Its command follows.
	lengthPrefixBytes = 4
)

func (l *packetListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &packetConn{Conn: c, listener: l, in: bufio.NewReaderSize(c, maxCommandBytes), inMessage: true}, nil
}

type packetConn struct {
	net.Conn
	listener       *packetListener
	in             *bufio.Reader
	pendingReplies []byte // replies that the mail server does not wait for yet
	unread         int    // bytes of the packet that the library has not read
	inMessage      bool   // the next packet comes at once
}

// SetReadDeadline does nothing: the library waits for one second only, and a busy machine needs more.
func (c *packetConn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline does nothing: next has a deadline for both.
func (c *packetConn) SetWriteDeadline(time.Time) error { return nil }

// Write keeps a reply until the agent waits for the mail server. The library writes each in two parts, and each part would wake the mail
// server.
func (c *packetConn) Write(p []byte) (int, error) {
	c.pendingReplies = append(c.pendingReplies, p...)
	return len(p), nil
}

func (c *packetConn) Read(p []byte) (int, error) {
	if c.unread == 0 {
		if err := c.awaitPacket(); err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
				c.listener.logger.Warn("closing the connection of a mail server", "error", err)
			}
			return 0, io.EOF
		}
	}
	n, err := c.in.Read(p[:min(len(p), c.unread)])
	c.unread -= n
	return n, err
}

// next waits for a packet, and checks what the library doesn't.
func (c *packetConn) awaitPacket() error {
	if !c.hasBufferedPacket() {
		if err := c.flushReplies(); err != nil {
			return err
		}
	}
	head, err := c.in.Peek(lengthPrefixBytes)
	if err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(head)
	if size < 1 || size > maxPacketBytes {
		return fmt.Errorf("a packet of %d bytes: this is not the milter protocol", size)
	}
	if head, err = c.in.Peek(lengthPrefixBytes + 1); err != nil {
		return err
	}
	command := rune(head[lengthPrefixBytes])
	c.unread = lengthPrefixBytes + int(size)
	c.inMessage = !strings.ContainsRune("CHMRTEA", command) // after these, the mail server's client is next
	if !strings.ContainsRune("CMR", command) {
		return nil
	}
	packet, err := c.in.Peek(c.unread)
	if err != nil {
		return fmt.Errorf("command %c: %w", command, err)
	}
	_, after, terminated := bytes.Cut(packet[lengthPrefixBytes+1:], []byte{0})
	if !terminated || command == 'C' && len(after) == 0 {
		return fmt.Errorf("command %c is incomplete", command)
	}
	return nil
}

// arrived says whether the next packet is here already.
func (c *packetConn) hasBufferedPacket() bool {
	if c.in.Buffered() < lengthPrefixBytes {
		return false
	}
	head, err := c.in.Peek(lengthPrefixBytes)
	return err == nil && uint64(c.in.Buffered()) >= lengthPrefixBytes+uint64(binary.BigEndian.Uint32(head))
}

// turn sends all replies: now it is the mail server's turn.
func (c *packetConn) flushReplies() error {
	timeout := c.listener.idleTimeout
	if c.inMessage {
		timeout = c.listener.busyTimeout
	}
	if err := c.Conn.SetDeadline(time.Now().Add(timeout)); err != nil || len(c.pendingReplies) == 0 {
		return err
	}
	_, err := c.Conn.Write(c.pendingReplies)
	c.pendingReplies = c.pendingReplies[:0]
	return err
}
