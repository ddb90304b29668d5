package zone

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
)

func newLoggingServer(t testing.TB) *Server {
	return newServer(ServerConfig{Index: newPacketTestIndex(t), LogQueries: true}, defaultLimits())
}

// FuzzQueryLog checks that the log changes no reply, and says what miekg/dns reads in the reply.
func FuzzQueryLog(f *testing.F) {
	for _, name := range []string{"KEY", "none", "big", `a\010\"\255`, strings.Repeat("a.", 120) + "a"} {
		for _, qtype := range []uint16{dns.TypeTXT, dns.TypeA, dns.TypeANY, dns.TypeAXFR} {
			f.Add(packTestQuery(f, name+".p-dns.test.", qtype, withEDNS(1232)))
		}
	}
	s := newLoggingServer(f)
	r, plain := s.makeResponder(), NewResponder(s.config.Index, "")
	f.Fuzz(func(t *testing.T, message []byte) {
		r.uptime += int64(time.Second)
		reply := r.reply(nil, message, udpQuerySource("192.0.2.1"))
		var logged []LoggedQuery
		s.TakeQueries(func(q LoggedQuery) { logged = append(logged, q) })
		if want := plain.Reply(nil, message, false); string(reply) != string(want) {
			t.Fatalf("reply = %x, want %x", reply, want)
		}
		var m dns.Msg
		if m.Unpack(reply) != nil {
			return
		}
		if len(logged) != len(m.Question) {
			t.Fatalf("logged %v for %v", logged, &m)
		}
		for _, q := range logged {
			text := ""
			for _, record := range m.Answer {
				if txt, ok := record.(*dns.TXT); ok {
					text = strings.Join(txt.Txt, "")
				}
			}
			got := fmt.Sprintln(q.Question.Name, uint16(q.Question.Type), q.Rcode, q.Truncated, q.NumAnswers, q.Text)
			want := fmt.Sprintln(mustParseName(t, m.Question[0].Name), m.Question[0].Qtype, rcodeNames[m.Rcode],
				m.Truncated, len(m.Answer), text)
			if got != want {
				t.Errorf("logged %q, want %q", got, want)
			}
		}
	})
}

func TestEveryQueryIsLoggedOrCounted(t *testing.T) {
	const workers, perWorker = 8, 20_000
	s := newLoggingServer(t)
	var wg sync.WaitGroup
	for i := range workers {
		client := fmt.Sprintf("2001:db8:%d::1", i+1)
		message := packTestQuery(t, client+".test.", dns.TypeTXT)
		r, counters := s.makeResponder(), new(socketCounters)
		s.counters = append(s.counters, counters)
		wg.Go(func() {
			for range perWorker {
				r.uptime += int64(time.Second)
				r.reply(nil, message, udpQuerySource(client))
			}
			counters.addAndResetBatch(&r.batchStats)
		})
	}
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	var logged, skipped uint64
	for isLast := false; !isLast; {
		select {
		case <-done:
			isLast = true
		default:
		}
		skipped += s.TakeQueries(func(q LoggedQuery) {
			logged++
			if q.Question.Name.FirstLabel() != q.Client.String() {
				t.Errorf("%v is logged with the question of another client: %v", q.Client, q.Question)
			}
		})
	}
	if logged < maxQueuedQueries || logged+skipped != workers*perWorker {
		t.Errorf("logged %d and skipped %d, want %d in all", logged, skipped, workers*perWorker)
	}
}

func TestLoggingDoesNotAllocate(t *testing.T) {
	r, from := newLoggingServer(t).makeResponder(), udpQuerySource("192.0.2.1")
	message, buffer := packTestQuery(t, "key.p-dns.test.", dns.TypeTXT), make([]byte, 0, MaxUDPSize)
	if n := testing.AllocsPerRun(maxLoggedPerPrefix-1, func() { r.reply(buffer, message, from) }); n != 0 {
		t.Errorf("a logged query allocates %v times, want 0", n)
	}
}

func TestOneNetworkCannotHideOtherQueries(t *testing.T) {
	s := newLoggingServer(t)
	r, message := s.makeResponder(), packTestQuery(t, "key.p-dns.test.", dns.TypeTXT)
	for i := range 10 * maxQueuedQueries {
		r.reply(nil, message, udpQuerySource(fmt.Sprint("192.0.2.", i%256)))
	}
	const bystander = "198.51.100.7"
	r.reply(nil, message, udpQuerySource(bystander))
	var last LoggedQuery
	s.TakeQueries(func(q LoggedQuery) { last = q })
	if last.Client.String() != bystander {
		t.Errorf("the last logged query is from %v, want %s", last.Client, bystander)
	}
}
