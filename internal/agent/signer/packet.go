package signer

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

// A validatingMilterListener validates milter packets before the milter library reads them. A
// malformed packet would crash the process, and a large one would make the library allocate up to
// 512 MB.
type validatingMilterListener struct {
	net.Listener
	midMessageTimeout, idleTimeout time.Duration
	logger                         *slog.Logger
}

const (
	// milterMidMessageTimeout limits the wait for the next part of a message that the mail server
	// has already received. Postfix waits equally long for a milter.
	milterMidMessageTimeout = 5 * time.Minute
	// milterIdleTimeout limits the wait while the mail server waits for its SMTP client. Sendmail's
	// milter library uses the same value.
	milterIdleTimeout = 2 * time.Hour
	// maxMilterPacketBytes limits one header field or body chunk.
	maxMilterPacketBytes = 1 << 20
	// maxSMTPCommandPacketBytes limits a packet that carries an SMTP command. Mail servers accept a
	// quarter of that.
	maxSMTPCommandPacketBytes = 8 << 10
	// lengthPrefixBytes is the size of the length that begins each packet. The command byte follows
	// it.
	lengthPrefixBytes = 4
)

func (l *validatingMilterListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &validatingMilterConn{
		Conn:      c,
		listener:  l,
		in:        bufio.NewReaderSize(c, maxSMTPCommandPacketBytes),
		inMessage: true,
	}, nil
}

type validatingMilterConn struct {
	net.Conn
	listener          *validatingMilterListener
	in                *bufio.Reader
	pendingReplies    []byte // buffered until the agent next waits for the mail server
	unreadPacketBytes int    // bytes of the current packet that the library has not read
	inMessage         bool   // the next packet does not depend on the SMTP client
}

// SetReadDeadline does nothing. The library's deadline is one second, which is too short on a busy
// machine.
func (c *validatingMilterConn) SetReadDeadline(time.Time) error { return nil }

// SetWriteDeadline does nothing, because flushReplies sets one deadline for reads and writes.
func (c *validatingMilterConn) SetWriteDeadline(time.Time) error { return nil }

// Write buffers a reply until the agent next waits for the mail server. The library writes each
// reply in two parts, and each part would wake the mail server.
func (c *validatingMilterConn) Write(p []byte) (int, error) {
	c.pendingReplies = append(c.pendingReplies, p...)
	return len(p), nil
}

func (c *validatingMilterConn) Read(p []byte) (int, error) {
	if c.unreadPacketBytes == 0 {
		if err := c.awaitPacket(); err != nil {
			if !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) {
				c.listener.logger.Warn("closing milter connection", "error", err)
			}
			return 0, io.EOF
		}
	}
	n, err := c.in.Read(p[:min(len(p), c.unreadPacketBytes)])
	c.unreadPacketBytes -= n
	return n, err
}

// awaitPacket waits for the next packet and performs the checks that the library omits.
func (c *validatingMilterConn) awaitPacket() error {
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
	if size < 1 || size > maxMilterPacketBytes {
		return fmt.Errorf("invalid milter packet size %d", size)
	}
	if head, err = c.in.Peek(lengthPrefixBytes + 1); err != nil {
		return err
	}
	command := rune(head[lengthPrefixBytes])
	c.unreadPacketBytes = lengthPrefixBytes + int(size)
	// Only a header field, the end of the header and a body chunk show that the mail server has the
	// whole message. Postfix holds back steps that need no reply, and sends macros for skipped ones, so
	// it may be waiting for its client after any other packet.
	c.inMessage = strings.ContainsRune("LNB", command)
	if !strings.ContainsRune("CMR", command) {
		return nil
	}
	packet, err := c.in.Peek(c.unreadPacketBytes)
	if err != nil {
		return fmt.Errorf("command %c: %w", command, err)
	}
	_, after, terminated := bytes.Cut(packet[lengthPrefixBytes+1:], []byte{0})
	lacksAddressFamily := command == 'C' && len(after) == 0
	if !terminated || lacksAddressFamily {
		return fmt.Errorf("command %c is incomplete", command)
	}
	return nil
}

// hasBufferedPacket reports whether the whole next packet has already been received.
func (c *validatingMilterConn) hasBufferedPacket() bool {
	if c.in.Buffered() < lengthPrefixBytes {
		return false
	}
	head, err := c.in.Peek(lengthPrefixBytes)
	return err == nil && uint64(c.in.Buffered()) >= lengthPrefixBytes+uint64(binary.BigEndian.Uint32(head))
}

// flushReplies sets the deadline for the next packet and sends the buffered replies.
func (c *validatingMilterConn) flushReplies() error {
	timeout := c.listener.idleTimeout
	if c.inMessage {
		timeout = c.listener.midMessageTimeout
	}
	if err := c.Conn.SetDeadline(time.Now().Add(timeout)); err != nil || len(c.pendingReplies) == 0 {
		return err
	}
	_, err := c.Conn.Write(c.pendingReplies)
	c.pendingReplies = c.pendingReplies[:0]
	return err
}
