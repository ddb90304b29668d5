package e2e_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// TestNodesCanBeHiddenAndShownUnderLoad follows docs/hidden.md in both directions, with two Knots in front of the nodes.
// Meanwhile a resolver with a short memory is asked for customers' records all the time, and answers each question.
func TestNodesCanBeHiddenAndShownUnderLoad(t *testing.T) {
	l := enterLab(t)
	if l == nil {
		return
	}
	w := startWorld(l.startDev(l.build("")))
	delegated, cnames := w.add(delegatedDomain, "delegated"), w.add(cnameDomain, "cname")
	w.customers(delegated.customerRecords(), cnames.customerRecords())
	f := &followed{cluster: w.cluster}
	for i, name := range []string{"face1", "face2"} {
		f.secondaries = append(f.secondaries, f.add(name, "knot", fmt.Sprintf("192.0.2.%d", 61+i), "--delegated"))
	}
	f.serving()
	w.unbound(rootHints, "cache-max-ttl: 1", "cache-max-negative-ttl: 1", "infra-host-ttl: 2")
	load := w.load()

	const nodes, faces = "ns1.p-dns ns2.p-dns", "face1.p-dns face2.p-dns"
	w.registrar(nodes+" "+faces, 0)
	load.through("public nodes with faces")
	asked := func() error {
		if !w.nodesAreAsked() {
			return errors.New("no resolver asks them")
		}
		return nil
	}
	w.eventually(labSettle, "the nodes are public", asked)
	w.must("settings", "--hidden-nodes")
	load.through("hidden nodes, and the registrar still lists them")
	w.registrar(faces, 1)
	load.through("hidden nodes, which the registrar has forgotten")
	w.eventually(labSettle, "the nodes are hidden", func() error {
		if w.nodesAreAsked() {
			return errors.New("resolvers ask them")
		}
		return nil
	})
	w.call(2, "PUT", "/v1/zones/p-dns.test/records/news/TXT?wait=served", map[string]any{"ttl": 60, "values": []string{"new"}}, nil)
	w.eventually(labSettle, "a change reaches resolvers", func() error {
		if texts, err := lookupTXT("news.p-dns.test"); err != nil || len(texts) != 1 {
			return fmt.Errorf("%v, error %v", texts, err)
		}
		return nil
	})

	w.must("settings", "--no-hidden-nodes")
	load.through("public nodes, and the registrar does not list them yet")
	w.registrar(nodes+" "+faces, 2)
	load.through("public nodes again")
	w.eventually(labSettle, "the nodes are public again", asked)
	load.end()
}

// registrar has the parent zones list name servers of the platform zones.
func (w *world) registrar(servers string, change int) {
	w.Helper()
	addresses := map[string]int{"ns1.p-dns": 31, "ns2.p-dns": 32, "face1.p-dns": 61, "face2.p-dns": 62}
	text := nsRecords("p-dns", strings.Fields(servers))
	for _, s := range strings.Fields(servers) {
		text += fmt.Sprintf("%s A 192.0.2.%d\n", s, addresses[s])
	}
	customers := ""
	for _, z := range []string{"customer", "customer2"} {
		customers += nsRecords(z, []string{"ns1." + z, "ns2." + z}) + serverRecords("ns1."+z, 21) + serverRecords("ns2."+z, 22)
	}
	for i, tld := range []string{"test", "example"} {
		at := fmt.Sprintf("127.0.0.1%d:%d", i+1, 5400+change)
		zone := soa + "@ NS a.nic\n" + fmt.Sprintf("a.nic A 192.0.2.1%d\na.nic AAAA 2001:db8::1%d\n", i+1, i+1) + text
		if tld == "test" {
			zone += customers
		}
		w.knot(fmt.Sprintf("registrar-%s-%d", tld, change), at, map[string]string{tld + ".": zone})
		w.tlds[i].set(at)
	}
}

// nodesAreAsked says whether resolvers have asked the nodes for text lately. Secondaries never do.
func (w *world) nodesAreAsked() bool {
	w.g.forget()
	time.Sleep(2 * time.Second)
	for _, a := range w.g.all() {
		if a.server == "platform" && a.qtype == dns.TypeTXT {
			return true
		}
	}
	return false
}

// load asks the resolver for customers' records until it ends.
type load struct {
	w         *world
	questions []question
	stop      chan struct{}
	asking    sync.WaitGroup

	mu     sync.Mutex // guards what follows
	asked  int
	failed []string
}

// loadWorkers is how many questions are on their way at the same time.
const loadWorkers = 4

func (w *world) load() *load {
	w.Helper()
	l := &load{w: w, stop: make(chan struct{}), questions: []question{{delegatedDomain + ".", dns.TypeMX}}}
	w.eventually(labSettle, "keys of both customers", func() error {
		l.questions = l.questions[:1]
		for _, domain := range []string{delegatedDomain, cnameDomain} {
			for _, k := range w.domain(1, domain).Keys {
				if name := k.Selector + "._domainkey." + domain; k.Stage == "active" {
					if texts, err := lookupTXT(name); err != nil || len(texts) != 1 {
						return fmt.Errorf("%s: %v, error %v", name, texts, err)
					}
					l.questions = append(l.questions, question{name, dns.TypeTXT})
				}
			}
		}
		if len(l.questions) < 3 {
			return fmt.Errorf("only %v", l.questions)
		}
		return nil
	})
	for range loadWorkers {
		l.asking.Go(l.ask)
	}
	return l
}

func (l *load) ask() {
	for i := 0; ; i++ {
		select {
		case <-l.stop:
			return
		case <-time.After(5 * time.Millisecond):
		}
		q := l.questions[i%len(l.questions)]
		r, err := ask("tcp", resolverAddress, q.name, q.kind)
		l.mu.Lock()
		l.asked++
		if err != nil || r.Rcode != dns.RcodeSuccess || len(r.Answer) == 0 {
			l.failed = append(l.failed, fmt.Sprintf("%s %s: %v, error %v", q.name, dns.TypeToString[q.kind], r, err))
		}
		l.mu.Unlock()
	}
}

// through waits until the resolver has forgotten what was before, and looks at its answers.
func (l *load) through(what string) {
	l.w.Helper()
	time.Sleep(5 * time.Second)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.w.Logf("%s: %d questions, %d failed", what, l.asked, len(l.failed))
	if len(l.failed) > 0 || l.asked == 0 {
		l.w.Fatalf("%s: %d of %d questions failed, such as %s", what, len(l.failed), l.asked, l.failed[:min(1, len(l.failed))])
	}
}

func (l *load) end() {
	close(l.stop)
	l.asking.Wait()
	l.through("all")
}
