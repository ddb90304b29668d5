package reports_test

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/smtp"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
)

// strangers are what attacks the server that takes reports. They are a process of their own, so that one sees what they cost the server.
type strangers struct {
	Inbox          string
	Report, Forged []byte // a true one, and one that another signed
	Slow           []byte // as long as one can be, from a sender who is proven

	bomb             []byte // an archive that is much larger than it looks
	names, folded    []byte // a signature that names headers without end, and a header of 10,000 lines
	ended            atomic.Bool
	messages, halves atomic.Uint64
}

// deeds are what strangers did.
type deeds struct{ Messages, Halves uint64 }

func TestMain(m *testing.M) {
	if os.Getenv("AUTHD_STRANGERS") == "" {
		os.Exit(m.Run())
	}
	in, s := json.NewDecoder(os.Stdin), strangers{}
	if err := in.Decode(&s); err != nil {
		panic(err)
	}
	s.attack()
	if err := json.NewEncoder(os.Stdout).Encode(deeds{s.messages.Load(), s.halves.Load()}); err != nil {
		panic(err)
	}
}

// attack goes on until standard input ends.
func (s *strangers) attack() {
	s.bomb = []byte(packed("a@b.example", "<feedback><record>"+strings.Repeat("\x00", 40<<20)))
	s.folded = []byte("From: a@evil.example\r\nX: a\r\n" + strings.Repeat(" \r\n", 10_000) + "\r\n")
	s.names = []byte("From: a@evil.example\r\nDKIM-Signature: v=1; a=ed25519-sha256; d=evil.example; s=s1; bh=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=; b=AAAA; h=from" +
		strings.Repeat(":a", 5000) + "\r\n" + strings.Repeat("b:\r\n", 3500) + "\r\n")
	var all sync.WaitGroup
	for seed := range uint64(8) {
		all.Go(func() { s.run(rand.New(rand.NewPCG(seed, 1))) })
	}
	_, _ = io.Copy(io.Discard, os.Stdin)
	s.ended.Store(true)
	all.Wait()
}

// run attacks until the end. Connections that stay open take the places of later ones, so few do.
func (s *strangers) run(random *rand.Rand) {
	const talk = "EHLO x\r\nMAIL FROM:<>\r\nRCPT TO:<a@" + reportsHost + ">\r\nDATA\r\nFrom: a@b.example\r\n"
	var open []net.Conn
	for !s.ended.Load() {
		if random.IntN(4) == 0 {
			if c, err := net.Dial("tcp", s.Inbox); err == nil {
				fmt.Fprint(c, talk[:random.IntN(len(talk))])
				open = append(open, c)
				s.halves.Add(1)
			}
		} else if client, err := smtp.Dial(s.Inbox); err == nil {
			for range 5 {
				if give(client, s.message(random)) == nil {
					s.messages.Add(1)
				}
			}
			client.Close()
		}
		if len(open) > 2 {
			open[0].Close()
			open = open[1:]
		}
	}
	for _, c := range open {
		c.Close()
	}
}

// message is one of those that are costly or forged, or a true one with other bytes in it.
func (s *strangers) message(random *rand.Rand) []byte {
	switch random.IntN(100) {
	case 0:
		return s.Slow
	case 1, 2:
		return s.names
	case 3, 4:
		return s.folded
	case 5, 6, 7, 8, 9, 10, 11, 12, 13, 14:
		return s.bomb
	}
	if random.IntN(3) == 0 {
		return s.Forged
	}
	changed := bytes.Clone(s.Report)
	body := bytes.Index(changed, []byte("<feedback>"))
	for range 1 + random.IntN(20) {
		changed[body+random.IntN(len(changed)-body-20)] = "<>&/019az \x00\xff"[random.IntN(12)]
	}
	return changed
}

// packed is a message with a packed file.
func packed(from, file string) string {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	_, _ = io.WriteString(w, file)
	_ = w.Close()
	return "From: " + from + "\r\nContent-Type: application/gzip\r\nContent-Transfer-Encoding: base64\r\n\r\n" + base64.StdEncoding.EncodeToString(out.Bytes()) + "\r\n"
}

// attack is one that goes on.
type attack struct {
	t       *testing.T
	process *exec.Cmd
	in      io.WriteCloser
	out     bytes.Buffer
}

func newAttack(t *testing.T, s *strangers) *attack {
	t.Helper()
	a := &attack{t: t, process: exec.Command(os.Args[0])}
	a.process.Env, a.process.Stdout, a.process.Stderr = append(os.Environ(), "AUTHD_STRANGERS=1"), &a.out, os.Stderr
	in, err := a.process.StdinPipe()
	if err == nil {
		err = a.process.Start()
	}
	if err == nil {
		a.in, err = in, json.NewEncoder(in).Encode(s)
	}
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func (a *attack) signal(s syscall.Signal) {
	if err := a.process.Process.Signal(s); err != nil {
		a.t.Fatal(err)
	}
}

func (a *attack) end() (did deeds) {
	a.t.Helper()
	a.in.Close()
	if err := a.process.Wait(); err != nil {
		a.t.Fatal(err)
	}
	if err := json.Unmarshal(a.out.Bytes(), &did); err != nil {
		a.t.Fatal(err)
	}
	return did
}
