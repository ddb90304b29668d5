package transfer

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"github.com/miekg/dns"

	"authd/zone/dnsdata"
)

// A Key is a TSIG key that two name servers share. Its algorithm is always hmac-sha256.
type Key struct {
	Name   dnsdata.Name
	Secret []byte
}

const (
	// fudgeSeconds is the permitted difference between the two servers' clocks (RFC 8945, section
	// 10).
	fudgeSeconds = 300
	// minMACSize is the size below which a truncated MAC is malformed (RFC 8945, section 5.2.2.1).
	minMACSize = sha256.Size / 2
)

// An hmacSecret is a [dns.TsigProvider] for hmac-sha256. Unlike the library's own provider, it
// verifies truncated MACs, which must be answered with BADTRUNC rather than BADSIG.
type hmacSecret []byte

func (s hmacSecret) Generate(msg []byte, _ *dns.TSIG) ([]byte, error) {
	h := hmac.New(sha256.New, s)
	h.Write(msg)
	return h.Sum(nil), nil
}

func (s hmacSecret) Verify(msg []byte, t *dns.TSIG) error {
	got, err := hex.DecodeString(t.MAC)
	if err != nil || len(got) < minMACSize || len(got) > sha256.Size {
		return errMalformed
	}
	want, _ := s.Generate(msg, t)
	if !hmac.Equal(got, want[:len(got)]) {
		return dns.ErrSig
	}
	return nil
}

// A tsigSigner signs and verifies the messages of one exchange, each of which covers the previous
// MAC.
type tsigSigner struct {
	key        Key
	priorMAC   string // in hexadecimal
	timersOnly bool   // set after the first message of a transfer (RFC 8945, section 5.3.1)
}

// sign appends a TSIG record to m and packs it.
func (s *tsigSigner) sign(m *dns.Msg) ([]byte, error) {
	return s.pack(m.SetTsig(s.key.Name.String(), dns.HmacSHA256, fudgeSeconds, time.Now().Unix()))
}

// pack packs m and computes the MAC of the TSIG record with which it ends.
func (s *tsigSigner) pack(m *dns.Msg) (wire []byte, err error) {
	wire, s.priorMAC, err = dns.TsigGenerateWithProvider(m, hmacSecret(s.key.Secret), s.priorMAC, s.timersOnly)
	s.timersOnly = true
	return wire, err
}

// verify checks the message wire, whose TSIG record is t, in the order of RFC 8945, section 5.2.
// It returns the TSIG error code, which is 0 for a valid signature, or errMalformed.
func (s *tsigSigner) verify(wire []byte, t *dns.TSIG) (code uint16, err error) {
	name, err := dnsdata.ParseName(t.Hdr.Name)
	if err != nil || name != s.key.Name || dns.CanonicalName(t.Algorithm) != dns.HmacSHA256 {
		return dns.RcodeBadKey, nil
	}
	if t.TimeSigned == 0 || t.Fudge == 0 {
		return dns.RcodeBadSig, nil // The library would verify its defaults in their place.
	}
	// The library overwrites the message that it verifies.
	err = dns.TsigVerifyWithProvider(bytes.Clone(wire), hmacSecret(s.key.Secret), s.priorMAC, false)
	s.priorMAC = t.MAC
	switch {
	case errors.Is(err, dns.ErrSig):
		return dns.RcodeBadSig, nil
	case errors.Is(err, dns.ErrTime):
		return dns.RcodeBadTime, nil
	case err != nil:
		return 0, errMalformed
	case t.MACSize < sha256.Size:
		return dns.RcodeBadTrunc, nil
	}
	return 0, nil
}

// packTSIGErrorReply packs the reply to a request that failed verification (RFC 8945, section
// 5.3.2).
func (s *tsigSigner) packTSIGErrorReply(r *request, code uint16) ([]byte, error) {
	t := *r.IsTsig()
	t.Error = code
	t.MAC, t.MACSize = "", 0
	t.OtherData, t.OtherLen = "", 0
	m := r.newReply(dns.RcodeNotAuth)
	m.Extra = append(m.Extra, &t)
	switch code {
	case dns.RcodeBadKey, dns.RcodeBadSig:
		return m.Pack() // These are unsigned, and TsigGenerate would clear their time.
	case dns.RcodeBadTime:
		t.OtherData = fmt.Sprintf("%012x", time.Now().Unix())
		t.OtherLen = 6
	}
	return s.pack(m)
}

// describeTSIGError explains a TSIG error code for operators.
func describeTSIGError(code uint16) string {
	switch code {
	case dns.RcodeBadSig:
		return "an invalid signature: the TSIG secrets differ"
	case dns.RcodeBadKey:
		return "an unknown key, or an algorithm other than hmac-sha256"
	case dns.RcodeBadTime:
		return "an expired signature: the clocks differ by more than five minutes, or the message was replayed"
	case dns.RcodeBadTrunc:
		return "a truncated signature"
	}
	return fmt.Sprintf("the TSIG error %d", code)
}
