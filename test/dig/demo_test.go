package dig

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"authd/api"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// providerPortOffset leads from the DNS port and the API port of node 1 to the name server and the
// control panel of the customers' DNS provider.
const providerPortOffset = 9

// pollInterval is the pause between two attempts, each of which may start processes.
const pollInterval = 250 * time.Millisecond

// A demo is "authd dev" on free loopback ports: three nodes, and the customers' DNS provider.
type demo struct {
	*testbed.Cluster
	dnsPort, apiPort int // of node 1
}

// startDemo starts a demo. It needs neither root nor a lab, and no other program than dig.
func startDemo(t *testing.T) *demo {
	t.Helper()
	if _, err := exec.LookPath("dig"); err != nil {
		testnet.SkipOrFail(t, "%v", err)
	}
	t.Parallel()
	binary := testbed.Build(t, "")
	dnsPort, apiPort, err := testbed.AllocatePorts()
	if err != nil {
		t.Fatal(err)
	}
	l := &testnet.Lab{T: t, Dir: t.TempDir()}
	c := testbed.StartCluster(l, binary, "--data-dir="+filepath.Join(l.Dir, "authd-dev"),
		fmt.Sprint("--dns-port=", dnsPort), fmt.Sprint("--api-port=", apiPort))
	return &demo{c, dnsPort, apiPort}
}

// enterRecords acts as the customer, who adds the required records to their zone.
func (c *demo) enterRecords(zone string) {
	c.Helper()
	panel := fmt.Sprintf("http://127.0.0.1:%d/all", c.apiPort+providerPortOffset)
	resp, err := c.Client.PostForm(panel, url.Values{"domain": {zone}})
	if err != nil {
		c.Fatal(err)
	}
	defer resp.Body.Close()
	if body, err := io.ReadAll(resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		c.Fatalf("enter the records of %s: %s, %v\n%s", zone, resp.Status, err, body)
	}
}

// resolve returns what "dig +short" prints for a customer's name at a node. If the customer's name
// server has a CNAME there, it asks for the target.
func (c *demo) resolve(node int, name, qtype string) string {
	c.Helper()
	dig := func(server, name, qtype string) string {
		lines, err := testbed.Dig(server, "+short", "-q", name, "-t", qtype)
		if err != nil {
			c.Fatal(err)
		}
		return strings.Join(lines, "\n")
	}
	target := dig(fmt.Sprint("127.0.0.1:", c.dnsPort+providerPortOffset), name, "CNAME")
	return dig(c.DNSAddr(node), cmp.Or(target, name), qtype)
}

// A message is mail with one DKIM signature.
type message struct {
	text      []byte
	domain    api.Domain
	keyName   string // where a receiver looks for the key
	publicKey string
}

// sign acts as a mail server, which signs a message with the key that a node gives it for d.
func (c *demo) sign(node int, d api.Domain) message {
	c.Helper()
	key := c.SigningKeys(node, d.Name)[0]
	text, err := testbed.Sign(key, []byte("From: news@"+d.Name+"\r\n\r\nGood news!\r\n"))
	if err != nil {
		c.Fatal(err)
	}
	return message{text, d, key.Selector + "._domainkey." + d.Name, key.PublicKey}
}

// verify acts as a receiver, which verifies m with the key that dig gets from a node.
func (c *demo) verify(node int, m message) error {
	unquote := strings.NewReplacer(`" "`, "", `"`, "").Replace
	record := unquote(c.resolve(node, m.keyName, "TXT"))
	_, err := testbed.NewVerifier(c, testbed.Msgauth, func(name string) ([]string, error) {
		if name != m.keyName {
			return nil, fmt.Errorf("the signature names the key %s", name)
		}
		return strings.Split(record, "\n"), nil
	}).Verify(m.text)
	return err
}

// await repeats check until it succeeds.
func (c *demo) await(desc string, check func() error) {
	c.Helper()
	c.Eventually(testbed.Timeout, desc, func() error {
		err := check()
		if err != nil {
			time.Sleep(pollInterval)
		}
		return err
	})
}
