package agent

import (
	"bufio"
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"authd/keys/keystest"
)

// BenchmarkVaultReply measures key requests over one persistent connection. It reports the CPU time
// of client and server together, which other programs on the machine hardly affect.
func BenchmarkVaultReply(b *testing.B) {
	c := newFakeCluster()
	c.setKey(sampleFromDomain, "one")
	agent := newTestAgent(b, c, nil)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	server := &http.Server{Handler: agent.vaultHandler}
	serveErr := make(chan error, 1)
	go func() { serveErr <- server.Serve(l) }()
	defer func() {
		if err := server.Shutdown(context.Background()); err != nil {
			b.Error(err)
		}
		<-serveErr
	}()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		b.Fatal(err)
	}
	defer conn.Close()
	in := bufio.NewReader(conn)
	request := []byte("GET /v1/dkim/" + sampleFromDomain + " HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Vault-Token: none\r\nUser-Agent: rspamd-3.4\r\n\r\n")
	start := processCPUTime(b)
	for b.Loop() {
		if _, err := conn.Write(request); err != nil {
			b.Fatal(err)
		}
		r, err := http.ReadResponse(in, nil)
		if err != nil || r.StatusCode != http.StatusOK {
			b.Fatalf("ReadResponse() = %v, %v; want status 200", r, err)
		}
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.N)/(processCPUTime(b)-start).Seconds(), "replies/processor-s")
}

func processCPUTime(b *testing.B) time.Duration {
	b.Helper()
	return cpuTime(b, syscall.RUSAGE_SELF)
}

// cpuTime returns the CPU time used by the process or the current thread, as who selects.
func cpuTime(b *testing.B, who int) time.Duration {
	b.Helper()
	var u syscall.Rusage
	if err := syscall.Getrusage(who, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkMilter signs 1 KB messages with RSA-2048. Each arrives over its own connection, in as
// few writes as Postfix uses. The "ratio" metric is the agent's CPU time divided by that of a bare
// RSA signature.
func BenchmarkMilter(b *testing.B) {
	l := startMilter(b, nil)
	packet := func(command byte, texts ...string) string {
		data := ""
		for _, text := range texts {
			data += text + "\x00"
		}
		return string(binary.BigEndian.AppendUint32(nil, uint32(len(data)+1))) + string(command) + data
	}
	mail := ""
	for _, f := range append(typicalHeader(sampleFromDomain), headerField{"Date", " Thu, 1 Jan 2026 00:00:00 +0000"}, headerField{"Message-ID", "<1@x>"}, headerField{"MIME-Version", "1.0"}, headerField{"Content-Type", "text/plain"}) {
		mail += packet('L', f.name, f.value)
	}
	body := strings.Repeat("Thank you for your order, which we send soon.\r\n", 20)
	parts := []struct{ send, until string }{
		{"\x00\x00\x00\x0dO\x00\x00\x00\x06\x00\x00\x01\xff\x00\x1f\xff\xff", "O"},
		{packet('C', "localhost", "4\x00\x19127.0.0.1") + packet('M', "<a@b>"), "c"},
		{mail + packet('N') + packet('B', body) + packet('E'), "a"},
	}
	key := keystest.Pair(0).Signer()
	hash := sha256.Sum256([]byte(body))
	l.checkStillSigns(b)
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var signOnly, total time.Duration
	reply := make([]byte, 1<<10)
	for b.Loop() {
		start := cpuTime(b, syscall.RUSAGE_SELF)
		if _, err := key.Sign(rand.Reader, hash[:], crypto.SHA256); err != nil {
			b.Fatal(err)
		}
		afterSign := cpuTime(b, syscall.RUSAGE_SELF)
		clientTime := cpuTime(b, syscall.RUSAGE_THREAD)
		c, err := net.Dial("tcp", l.address)
		if err != nil {
			b.Fatal(err)
		}
		for _, p := range parts {
			if _, err := io.WriteString(c, p.send); err != nil {
				b.Fatal(err)
			}
			for got := ""; !strings.HasSuffix(got, p.until) && (p.until != "O" || len(got) < 17); {
				n, err := c.Read(reply)
				if err != nil {
					b.Fatal(err)
				}
				got += string(reply[:n])
			}
		}
		c.Close()
		clientTime = cpuTime(b, syscall.RUSAGE_THREAD) - clientTime // the simulated mail server's share
		signOnly = signOnly + afterSign - start
		total = total + cpuTime(b, syscall.RUSAGE_SELF) - afterSign - clientTime
	}
	b.ReportMetric(float64(total)/float64(signOnly), "ratio")
}
