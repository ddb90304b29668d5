package dig

import (
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// People type real names into the demo, which must not leave their machine. In a private network,
// the demo gets a resolv.conf that names a resolver of the test's.
func TestDemoDoesNotQuerySystemResolver(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	var mu sync.Mutex // guards asked
	var asked []string
	conn, err := net.ListenPacket("udp", testbed.ResolverAddress)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	go dns.ActivateAndServe(nil, conn, dns.HandlerFunc(func(w dns.ResponseWriter, query *dns.Msg) {
		mu.Lock()
		asked = append(asked, query.Question[0].Name)
		mu.Unlock()
		w.WriteMsg(new(dns.Msg).SetRcode(query, dns.RcodeNameError))
	}))
	writeFile := func(name, text string) string {
		path := filepath.Join(l.Dir, name)
		if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
		return path
	}
	resolvConf := writeFile("resolv.conf", "nameserver "+conn.LocalAddr().(*net.UDPAddr).IP.String()+"\n")
	withResolver := func(program string) string {
		const script = "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind %s /etc/resolv.conf && exec %s \"$@\"' sh \"$@\"\n"
		return writeFile("run-"+filepath.Base(program), fmt.Sprintf(script, resolvConf, program))
	}
	l.Run(withResolver("dig"), "control.test.")

	c := testbed.StartCluster(l, withResolver(testbed.Build(l, "")), "--data-dir="+filepath.Join(l.Dir, "demo"))
	var d api.Domain
	c.Request(1, "POST", "/v1/domains", map[string]any{"tenant": "initech", "from": "shop.example"}, &d)
	panel := fmt.Sprintf("http://127.0.0.1:%d/add", 8301+providerPortOffset)
	resp, err := c.Client.PostForm(panel, url.Values{
		"domain": {d.Name}, "type": {"CNAME"}, "name": {d.Records[0].RelativeName}, "value": {"key.vendor.test"},
	})
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	c.Request(1, "POST", "/v1/domains/"+d.ID+"/verify", nil, &d)
	if d.Records[0].Fix != api.FixValue {
		t.Errorf("record with a value outside the demo = %+v, want the fix %s", d.Records[0], api.FixValue)
	}
	c.Request(1, "POST", "/v1/domains", map[string]any{"tenant": "initech", "from": "shop.test"}, &d)
	c.Request(1, "POST", "/v1/domains/"+d.ID+"/verify", nil, nil)

	mu.Lock()
	defer mu.Unlock()
	if want := []string{"control.test."}; !slices.Equal(slices.Compact(asked), want) {
		t.Errorf("the system's resolver was asked for %q, want only %q", asked, want)
	}
}
