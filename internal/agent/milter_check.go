package agent

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/d--j/go-milter"

	"authd/api"
	"authd/internal/keyclient"
)

// try has the running agent sign a test message, which goes nowhere.
func (c *milterConfig) try(to io.Writer, domains []api.FromDomainKeys) (all []keyclient.Problem, err error) {
	i := slices.IndexFunc(domains, func(d api.FromDomainKeys) bool { return len(d.Selectors) > 0 })
	for _, address := range c.Listen {
		if i < 0 {
			break
		}
		keys, failed := signTest(address, domains[i].From)
		result := fmt.Sprintf("%s signed a test message from %s with %s", address, domains[i].From, strings.Join(keys, " "))
		switch {
		case errors.Is(failed, syscall.ECONNREFUSED) || errors.Is(failed, fs.ErrNotExist):
			result = address + " will sign mail when the agent runs"
		case failed != nil:
			all = append(all, keyclient.Problem{Subject: "milter " + address, Err: failed})
			continue
		}
		if _, err := fmt.Fprintln(to, result); err != nil {
			return all, err
		}
	}
	return all, nil
}

// signTest gives a message to a milter, as a mail server does, and says which keys signed it.
func signTest(address, from string) (keys []string, err error) {
	network := "tcp"
	if path, ok := strings.CutPrefix(address, "unix:"); ok {
		network, address = "unix", path
	}
	s, err := milter.NewClient(network, address).Session(nil)
	if err != nil {
		return nil, err
	}
	defer s.Close()
	for _, step := range [...]func() (*milter.Action, error){
		func() (*milter.Action, error) { return s.Conn("localhost", milter.FamilyInet, 25, "127.0.0.1") },
		func() (*milter.Action, error) { return s.Helo("localhost") },
		func() (*milter.Action, error) { return s.Mail("", "") },
		func() (*milter.Action, error) { return s.Rcpt("test@authd.invalid", "") },
		func() (*milter.Action, error) { return s.DataStart() },
		func() (*milter.Action, error) { return s.HeaderField("From", "test@"+from, nil) },
		func() (*milter.Action, error) { return s.HeaderEnd() },
		func() (*milter.Action, error) { return s.BodyChunk([]byte("Test\r\n")) },
	} {
		if done, err := step(); err != nil {
			return nil, err
		} else if done.StopProcessing() {
			return nil, errors.New(done.SMTPReply)
		}
	}
	changes, done, err := s.End()
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		if tags := signatureTags.FindStringSubmatch(c.HeaderValue); tags != nil {
			keys = append(keys, tags[2]+"._domainkey."+tags[1])
		}
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("it did not sign a test message from %s: %s", from, done.SMTPReply)
	}
	return keys, nil
}

// signatureTags finds d= and s= of a signature. They are in the order of the alphabet.
var signatureTags = regexp.MustCompile(`(?s)\bd=([^;\s]+);.*\bs=([^;\s]+);`)
