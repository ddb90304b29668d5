package mail

import (
	"bytes"
	"errors"
	"net/smtp"

	"authd/test/integration/testbed"
)

// A mailStream is an SMTP client that submits one message after another.
type mailStream struct {
	*mailLab
	localIP     string // the source address
	client      *smtp.Client
	numAttempts int
}

// mailsPerConnection is the number of messages that share an SMTP connection.
const mailsPerConnection = 7

// sendViaSMTP submits a message over SMTP without normalizing its line endings. Some messages are
// preceded by an aborted transaction.
func (s *mailStream) sendViaSMTP(mailFrom string, text []byte) error {
	if s.client == nil {
		var err error
		if s.client, err = testbed.DialSMTP(s.localIP, s.senders[0].SubmissionAddress(), ""); err != nil {
			return err
		}
	}
	s.numAttempts++
	err := s.runSMTPTransaction(mailFrom, text)
	if err != nil || s.numAttempts%mailsPerConnection == 0 {
		s.closeSMTPClient()
	}
	return err
}

func (s *mailStream) runSMTPTransaction(mailFrom string, text []byte) error {
	if s.numAttempts%mailsPerConnection == 3 {
		if err := errors.Join(s.client.Mail("other@other.test"), s.client.Reset()); err != nil {
			return err
		}
	}
	if err := errors.Join(s.client.Mail(mailFrom), s.client.Rcpt(testbed.Recipient)); err != nil {
		return err
	}
	wire := s.client.Text
	if err := wire.PrintfLine("DATA"); err != nil {
		return err
	}
	if _, _, err := wire.ReadResponse(354); err != nil {
		return err
	}
	stuffed := bytes.ReplaceAll(append([]byte("\n"), text...), []byte("\n."), []byte("\n.."))[1:]
	if err := wire.PrintfLine("%s\r\n.", bytes.TrimSuffix(stuffed, []byte("\r\n"))); err != nil {
		return err
	}
	_, _, err := wire.ReadResponse(250)
	return err
}

func (s *mailStream) closeSMTPClient() {
	if s.client != nil {
		s.client.Close()
		s.client = nil
	}
}
