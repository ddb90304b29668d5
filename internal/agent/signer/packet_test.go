package signer

import (
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/d--j/go-milter"
)

// A pipeListener is both ends of one connection in memory.
type pipeListener struct {
	net.Listener
	conns chan net.Conn
}

func (l pipeListener) Dial(string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l.conns <- server
	return client, nil
}

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l.conns; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error { return nil }

// A mail server calls a milter after each SMTP command, but passes the content only once it has all of
// it. So the SMTP client can delay any step before the header, and the next message, for as long as
// it likes. A mail server that stalls within the content has failed.
func TestMilterWaitsLongUnlessMailServerHasTheMessage(t *testing.T) {
	type action = *milter.Action
	type session = *milter.ClientSession
	mail := func(s session) (action, error) { return s.Mail("a@shop.example", "") }
	steps := []struct {
		name         string
		awaitsClient bool
		send         func(session) (action, error)
	}{
		{"connect", true, func(s session) (action, error) { return s.Conn("a", milter.FamilyInet, 25, "127.0.0.1") }},
		{"HELO", true, func(s session) (action, error) { return s.Helo("a") }},
		{"MAIL", true, mail},
		{"RCPT", true, func(s session) (action, error) { return s.Rcpt("b@shop.example", "") }},
		{"DATA", true, session.DataStart},
		{"the first field", true, func(s session) (action, error) { return s.HeaderField("From", "a", nil) }},
		{"the second field", false, func(s session) (action, error) { return s.HeaderField("To", "b", nil) }},
		{"the header's end", false, session.HeaderEnd},
		{"the body", false, func(s session) (action, error) { return s.BodyChunk([]byte("x\r\n")) }},
		{"the body's end", false, func(s session) (a action, err error) { _, a, err = s.End(); return a, err }},
		{"the next MAIL", true, mail},
	}
	for _, late := range steps {
		synctest.Test(t, func(t *testing.T) {
			l := pipeListener{conns: make(chan net.Conn)}
			defer close(l.conns)
			server := milter.NewServer(milter.WithProtocol(skippedMilterSteps),
				milter.WithMilter(func() milter.Milter { return milter.NoOpMilter{} }))
			go server.Serve((&Server{logger: slog.New(slog.DiscardHandler)}).wrapListener(l))
			s, err := milter.NewClient("tcp", "", milter.WithDialer(l)).Session(nil)
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			for _, step := range steps {
				if step.name == late.name {
					time.Sleep(time.Hour)
				}
				if _, err = step.send(s); err != nil {
					break
				}
			}
			if (err == nil) != late.awaitsClient {
				t.Errorf("after an hour's pause before %s: error = %v, want success: %t", late.name, err, late.awaitsClient)
			}
		})
	}
}
