package testbed

import (
	"errors"
	"net"
	"net/smtp"
	"net/textproto"
)

// DialSMTP connects to server (host:port) from the source address local. It authenticates as the
// user login unless that is empty.
func DialSMTP(local, server, login string) (*smtp.Client, error) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(local)}, Timeout: Timeout}
	conn, err := dialer.Dial("tcp", server)
	if err != nil {
		return nil, err
	}
	client, err := smtp.NewClient(conn, server)
	if err == nil && login != "" {
		err = client.Auth(insecurePlainAuth(login))
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return client, nil
}

// Submit sends a message to [Recipient] over a connection of its own; see [DialSMTP].
func Submit(local, server, login, mailFrom string, text []byte) error {
	client, err := DialSMTP(local, server, login)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := errors.Join(client.Mail(mailFrom), client.Rcpt(Recipient)); err != nil {
		return err
	}
	data, err := client.Data()
	if err != nil {
		return err
	}
	if _, err := data.Write(text); err != nil {
		return err
	}
	return data.Close() // returns the server's reply to the whole message
}

// IsDeferral reports whether err is a 4xx reply.
func IsDeferral(err error) bool {
	smtpErr, ok := errors.AsType[*textproto.Error](err)
	return ok && smtpErr.Code/100 == 4
}

// IsRejection reports whether err is a 5xx reply.
func IsRejection(err error) bool {
	smtpErr, ok := errors.AsType[*textproto.Error](err)
	return ok && smtpErr.Code/100 == 5
}

// An insecurePlainAuth is an [smtp.Auth] that logs in as the named user. Unlike [smtp.PlainAuth],
// it does not require TLS.
type insecurePlainAuth string

func (a insecurePlainAuth) Start(*smtp.ServerInfo) (string, []byte, error) {
	return "PLAIN", []byte("\x00" + string(a) + "\x00password"), nil
}

func (insecurePlainAuth) Next([]byte, bool) ([]byte, error) { return nil, nil }
