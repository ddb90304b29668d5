package signer

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/d--j/go-milter"
)

// SignTestMessage submits a message to the milter at address as a mail server would, and returns
// the DNS names of the keys that signed it.
func SignTestMessage(network, address, from string) (keys []string, err error) {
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
		if action, err := step(); err != nil {
			return nil, err
		} else if action.StopProcessing() {
			return nil, errors.New(action.SMTPReply)
		}
	}
	changes, action, err := s.End()
	if err != nil {
		return nil, err
	}
	for _, c := range changes {
		if tags := signatureTagsPattern.FindStringSubmatch(c.HeaderValue); tags != nil {
			keys = append(keys, tags[2]+"._domainkey."+tags[1])
		}
	}
	if len(keys) == 0 {
		return nil, fmt.Errorf("milter did not sign a test message from %s: %s", from, action.SMTPReply)
	}
	return keys, nil
}

// signatureTagsPattern matches the d= and s= tags of a DKIM signature. It relies on the DKIM
// library, which writes the tags in alphabetical order.
var signatureTagsPattern = regexp.MustCompile(`(?s)\bd=([^;\s]+);.*\bs=([^;\s]+);`)
