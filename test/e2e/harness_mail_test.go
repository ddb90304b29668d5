package e2e

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/d--j/go-milter"

	"authd/test/integration/testbed"
)

// mailInterval is the time between two messages to one agent.
const mailInterval = 500 * time.Millisecond

// A mailFlow has agents sign messages in the background. It fails the test if one is rejected,
// or does not verify at once with the key from each name server. Deferrals are only counted.
type mailFlow struct {
	cluster *devCluster
	milters []string // the agents' sockets
	stop    func()

	mu          sync.Mutex // guards the fields below, and is held during a message
	sender      string     // a delegated domain
	nameServers []int
	latest      map[string]string // the sender's last message, by milter
	numVerified int
	numDeferred int
}

// startMailFlow starts an agent of each binary, and sends mail for an example customer until stop is
// called.
func startMailFlow(c *devCluster, binaries ...string) *mailFlow {
	c.Helper()
	f := &mailFlow{cluster: c, nameServers: []int{1, 2, 3}}
	f.setSender("send.acme.example")
	for _, binary := range binaries {
		name := filepath.Base(binary)
		token := filepath.Join(c.Dir, name+".token")
		c.CLI("token", "add", "--role", "signer", "--enforces-from", "--save", token)
		socket := filepath.Join(c.Dir, name+".sock")
		config := fmt.Sprintf("nodes = [%q, %q, %q]\ntoken_file = %q\nlisten = []\n[milter]\nlisten = [%q]\n",
			c.APIURL(1), c.APIURL(2), c.APIURL(3), token, "unix:"+socket)
		c.Start("agent of "+name, exec.Command(binary, "agent", "run", "--config", c.WriteFile(name+".toml", config)))
		c.waitFor("the agent of "+name, func() error {
			_, err := signWithMilter(socket, f.sender)
			return err
		})
		f.milters = append(f.milters, socket)
	}

	ctx, cancel := context.WithCancel(c.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for tick := time.Tick(mailInterval); ctx.Err() == nil; <-tick {
			for _, socket := range f.milters {
				f.send(socket)
			}
		}
	})
	f.stop = func() { cancel(); wg.Wait() }
	return f
}

func (f *mailFlow) setSender(domain string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sender = domain
	f.latest = map[string]string{}
}

// setNameServers selects the nodes that the receiver asks. When it returns, the others may stop.
func (f *mailFlow) setNameServers(nodes ...int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.nameServers = nodes
}

func (f *mailFlow) send(socket string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	message, err := signWithMilter(socket, f.sender)
	if errors.Is(err, errDeferred) { // on a busy machine, a new key can be late
		f.numDeferred++
		return
	}
	for _, i := range f.nameServers {
		if err == nil {
			err = verifyWithDig(f.cluster.T, message, f.cluster.DNSAddr(i))
		}
	}
	if err != nil {
		f.cluster.Errorf("mail from %s through %s: %v", f.sender, socket, err)
		return
	}
	f.numVerified++
	f.latest[socket] = message
}

// awaitMessages waits until each agent has signed a good message with the selector, or with any if
// that is empty. It returns those messages.
func (f *mailFlow) awaitMessages(selector string) (messages []string) {
	f.cluster.Helper()
	f.cluster.waitFor("mail with the selector "+selector, func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, socket := range f.milters {
			if !strings.Contains(f.latest[socket], "s="+selector) {
				return fmt.Errorf("the last good message through %s is %q", socket, f.latest[socket])
			}
		}
		messages = slices.Collect(maps.Values(f.latest))
		return nil
	})
	return messages
}

var errDeferred = errors.New("the milter deferred the message")

// signWithMilter passes a message from domain to a milter, and returns it with the added fields.
func signWithMilter(socket, domain string) (message string, err error) {
	s, err := milter.NewClient("unix", socket, milter.WithReadTimeout(scriptTimeout)).Session(nil)
	if err != nil {
		return "", err
	}
	defer s.Close()
	from, body := "news@"+domain, "Good news!\r\n"
	var changes []milter.ModifyAction
	for _, step := range []func() (*milter.Action, error){
		func() (*milter.Action, error) { return s.Conn("localhost", milter.FamilyInet, 25, "127.0.0.1") },
		func() (*milter.Action, error) { return s.Helo("localhost") },
		func() (*milter.Action, error) { return s.Mail(from, "") },
		func() (*milter.Action, error) { return s.Rcpt("reader@receiver.test", "") },
		s.DataStart,
		func() (*milter.Action, error) { return s.HeaderField("From", from, nil) },
		s.HeaderEnd,
		func() (action *milter.Action, err error) {
			changes, action, err = s.BodyReadFrom(strings.NewReader(body))
			return action, err
		},
	} {
		switch action, err := step(); {
		case err != nil:
			return "", err
		case action.SMTPCode/100 == 4:
			return "", fmt.Errorf("%w: %s", errDeferred, action.SMTPReply)
		case action.StopProcessing():
			return "", fmt.Errorf("the milter rejected the message: %s", action.SMTPReply)
		}
	}
	for _, c := range changes {
		if c.HeaderName != "" {
			message += c.HeaderName + ": " + strings.Join(strings.Fields(c.HeaderValue), " ") + "\r\n"
		}
	}
	return message + "From: " + from + "\r\n\r\n" + body, nil
}

// verifyWithDig returns an error unless message verifies with the keys that dig gets from server.
func verifyWithDig(t *testing.T, message, server string) error {
	lookup := func(name string) ([]string, error) { return testbed.DigTXT(server, name) }
	if _, err := testbed.NewVerifier(t, testbed.Msgauth, lookup).Verify([]byte(message)); err != nil {
		return fmt.Errorf("with the key from %s: %w", server, err)
	}
	return nil
}
