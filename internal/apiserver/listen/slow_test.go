package listen_test

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"authd/internal/apiserver/listen"
	"authd/internal/apiserver/servertest"
)

// A client that does not read its response is disconnected after the write timeout.
func TestSlowReaderIsDisconnected(t *testing.T) {
	l := servertest.Limits()
	l.WriteTimeout = 200 * time.Millisecond
	done := make(chan error, 1)
	_, addr := servertest.StartServer(t,
		listen.Config{Limits: l, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			block := make([]byte, 1<<20)
			for {
				if _, err := w.Write(block); err != nil {
					done <- err
					return
				}
			}
		})})
	c := servertest.Dial(t, addr)
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	select {
	case err := <-done:
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Write = %v, want os.ErrDeadlineExceeded", err)
		}
	case <-time.After(servertest.EventuallyTimeout):
		t.Fatal("handler is still writing to a client that does not read, want a write error")
	}
}

func TestIdleConnectionsAreClosed(t *testing.T) {
	l := servertest.Limits()
	l.ReadHeaderTimeout = 100 * time.Millisecond
	l.IdleTimeout = 100 * time.Millisecond
	dir := t.TempDir()
	certFile := filepath.Join(dir, "cert.pem")
	keyFile := filepath.Join(dir, "key.pem")
	servertest.WriteCertificate(t, certFile, keyFile, "node-1")
	_, plain := servertest.StartServer(t, listen.Config{Limits: l})
	_, secure := servertest.StartServer(t, listen.Config{Limits: l, CertFile: certFile, KeyFile: keyFile})
	for phase, addr := range map[string]string{"before a handshake": secure, "before a request": plain} {
		if _, err := io.ReadAll(servertest.Dial(t, addr)); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("connection that is idle %s is still open, want it closed", phase)
		}
	}
	l.ReadHeaderTimeout = servertest.EventuallyTimeout // a busy machine may send the request late
	_, plain = servertest.StartServer(t, listen.Config{Limits: l})
	idle := servertest.Dial(t, plain)
	servertest.RoundTrip(t, idle)
	if _, err := io.ReadAll(idle); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("connection that is idle after a request is still open, want it closed")
	}
}

// An HTTP/2 server announces its limits in its first SETTINGS frame (RFC 9113, section 6.5.2).
func TestHTTP2SettingsAdvertiseLimits(t *testing.T) {
	_, settings, err := dialHTTP2(t, listen.Config{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	got := map[uint16]uint32{}
	for ; len(settings) >= 6; settings = settings[6:] {
		got[binary.BigEndian.Uint16(settings)] = binary.BigEndian.Uint32(settings[2:])
	}
	const maxStreams, window, maxFrame, maxHeader = 3, 4, 5, 6
	if got[maxStreams] != uint32(listen.DefaultLimits().MaxStreamsPerConn) {
		t.Errorf("server settings = %v, want %d streams", got, listen.DefaultLimits().MaxStreamsPerConn)
	}
	if got[window] != listen.MaxHTTP2StreamBuffer {
		t.Errorf("server settings = %v, want a window of %d", got, listen.MaxHTTP2StreamBuffer)
	}
	if got[maxFrame] != listen.MaxHTTP2FrameSize {
		t.Errorf("server settings = %v, want a frame size of %d", got, listen.MaxHTTP2FrameSize)
	}
	if got[maxHeader] == 0 || got[maxHeader] > 2*uint32(listen.DefaultLimits().MaxHeaderBytes) {
		t.Errorf("server settings = %v, want a header limit of at most twice the configured one", got)
	}
}

// An HTTP/2 client that grants an unlimited flow-control window and then stops reading is
// disconnected like an HTTP/1 client. The request's deadline alone would not interrupt the blocked
// write.
func TestSlowHTTP2ReaderIsDisconnected(t *testing.T) {
	const maxStalls = 10
	frames := []byte("\x00\x00\x06\x04\x00\x00\x00\x00\x00\x00\x04\x7f\xff\xff\xff" + // SETTINGS: the largest window
		"\x00\x00\x04\x08\x00\x00\x00\x00\x00\x7f\xff\x00\x00" + // WINDOW_UPDATE of the connection
		"\x00\x00\x06\x01\x05\x00\x00\x00\x01\x82\x84\x87\x41\x01a") // HEADERS: GET https://a/
	l := servertest.Limits()
	l.WriteTimeout = 2 * time.Second
	block := make([]byte, 1<<20)
	for range maxStalls {
		done := make(chan struct{})
		handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			defer close(done)
			for {
				if _, err := w.Write(block); err != nil {
					return
				}
			}
		})
		start := time.Now()
		c, _, err := dialHTTP2(t, listen.Config{Limits: l, Handler: handler}, frames)
		if err == nil { // read until the handler is writing
			c.SetReadDeadline(time.Now().Add(l.WriteTimeout))
			_, err = io.CopyN(io.Discard, c, 2*listen.MaxHTTP2FrameSize)
		}
		if err != nil && time.Since(start) >= l.WriteTimeout {
			continue // the machine has stalled, and the timeout also limits the TLS handshake
		}
		if err != nil {
			t.Fatal(err)
		}
		select {
		case <-done:
			return
		case <-time.After(servertest.EventuallyTimeout):
			t.Fatal("handler is still writing to a client that does not read, want a write error")
		}
	}
	t.Fatalf("no response on %d connections", maxStalls)
}

// dialHTTP2 starts a server, opens an HTTP/2 connection to it and sends frames. It returns the
// connection and the payload of the server's first SETTINGS frame.
func dialHTTP2(t *testing.T, config listen.Config, frames []byte) (c net.Conn, settings []byte, err error) {
	t.Helper()
	dir := t.TempDir()
	config.CertFile = filepath.Join(dir, "cert.pem")
	config.KeyFile = filepath.Join(dir, "key.pem")
	servertest.WriteCertificate(t, config.CertFile, config.KeyFile, "node-1")
	_, addr := servertest.StartServer(t, config)
	dialer := &tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}}
	ctx, cancel := context.WithTimeout(t.Context(), servertest.EventuallyTimeout)
	defer cancel()
	c, err = dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, nil, err
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(servertest.EventuallyTimeout))
	if len(frames) == 0 {
		frames = []byte("\x00\x00\x00\x04\x00\x00\x00\x00\x00") // SETTINGS, none
	}
	if _, err := c.Write(append([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"), frames...)); err != nil {
		return nil, nil, err
	}
	var frameHeader [9]byte
	if _, err := io.ReadFull(c, frameHeader[:]); err != nil || frameHeader[3] != 4 {
		return nil, nil, fmt.Errorf("first frame header = %v, %v; want a SETTINGS frame", frameHeader, err)
	}
	settings = make([]byte, int(frameHeader[0])<<16|int(frameHeader[1])<<8|int(frameHeader[2]))
	if _, err := io.ReadFull(c, settings); err != nil {
		return nil, nil, err
	}
	return c, settings, nil
}
