package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"time"

	"github.com/fxamacker/cbor/v2"
)

// A Hello is the first message that each node sends after the TLS handshake.
type Hello struct {
	Epoch uint32 `cbor:"1,keyasint"` // cluster epoch
	// HasState is false for a new node, which belongs to whichever cluster it joins.
	HasState     bool   `cbor:"2,keyasint"`
	AppliedIndex uint64 `cbor:"3,keyasint"` // log index of the sender's state
	// RecipientNotMember is set if the sender believes that the recipient is not a cluster member.
	RecipientNotMember bool `cbor:"4,keyasint"`
	// StorageVersion is the version of the sender's data, and MaxStorageVersion is the highest
	// version that its binary supports. Release names a release that supports StorageVersion.
	StorageVersion    uint16 `cbor:"5,keyasint"`
	MaxStorageVersion uint16 `cbor:"6,keyasint"`
	Release           string `cbor:"7,keyasint"`
	// Address is the sender's advertised address.
	Address string `cbor:"8,keyasint"`
	// ProcessID is a random number that identifies the sender's process. DuplicateProcessID is a
	// process that the sender has found to be using the recipient's identity beside another, or 0.
	ProcessID          uint64 `cbor:"9,keyasint"`
	DuplicateProcessID uint64 `cbor:"10,keyasint"`
	// Diverged is set if the sender's data is not the cluster's.
	Diverged bool `cbor:"11,keyasint"`
	// Position identifies the last log entry that the sender has applied.
	Position LogPosition `cbor:"12,keyasint"`
	// LacksRecipientHistory is set if the recipient has applied entries that the sender's log lacks
	// or contradicts, and the sender does not know it as a member.
	LacksRecipientHistory bool `cbor:"13,keyasint"`
	// OriginProof shows that the sender has received the beginning of a particular cluster's log.
	OriginProof uint64 `cbor:"14,keyasint"`
}

// A LogPosition identifies the last log entry that a node has applied, so that two nodes can
// compare their histories. It must have the same fields as state.LogPosition, to which callers
// convert it.
type LogPosition struct {
	Index   uint64 `cbor:"1,keyasint"`
	Term    uint64 `cbor:"2,keyasint"`
	EntryID uint64 `cbor:"3,keyasint"`
	TermID  uint64 `cbor:"4,keyasint"`
}

// maxHelloSize limits an encoded Hello, in bytes.
const maxHelloSize = 4 << 10

// writeHello writes a two-byte length, and h as a CBOR map. An older release ignores unknown keys,
// so it can still find out that it is too old.
func writeHello(w io.Writer, h Hello) error {
	body, err := cbor.Marshal(h)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(body))), body...))
	return err
}

func readHello(r io.Reader) (h Hello, err error) {
	var size uint16
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return h, err
	}
	if size > maxHelloSize {
		return h, fmt.Errorf("invalid hello size %d", size)
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(r, body); err != nil {
		return h, err
	}
	err = cbor.Unmarshal(body, &h)
	return h, err
}

// exchangeHello sends this node's Hello and returns the peer's. The client writes first, because
// simultaneous writes would deadlock on an unbuffered connection.
func (t *Transport) exchangeHello(
	ctx context.Context, c net.Conn, peer string, isClient bool,
) (remote Hello, err error) {
	if deadline, ok := ctx.Deadline(); ok {
		c.SetDeadline(deadline)
	}
	stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	send := func() error {
		local := t.cfg.LocalHello(peer, remote)
		if address := t.advertise.Load(); address != nil {
			local.Address = *address
		}
		return writeHello(c, local)
	}
	if isClient {
		err = send()
	}
	if err == nil {
		remote, err = readHello(c)
	}
	if err == nil && !isClient {
		err = send()
	}
	if err != nil {
		return remote, fmt.Errorf("exchanging hello: %w", err)
	}
	if !stop() {
		return remote, ctx.Err()
	}
	return remote, c.SetDeadline(time.Time{})
}

// FetchHello connects to node id at address, and returns its Hello without authorizing it.
func (t *Transport) FetchHello(ctx context.Context, id, address string) (Hello, error) {
	c, err := t.cfg.Network.Dial(ctx, address)
	if err != nil {
		return Hello{}, err
	}
	defer c.Close()
	client := tls.Client(c, t.clientTLSConfig(id, protocolCall))
	if err := client.HandshakeContext(ctx); err != nil {
		return Hello{}, err
	}
	return t.exchangeHello(ctx, client, id, true)
}

// FetchCertificate returns the certificate of the server listening at address, or nil if it gets
// none. A nil network means TCP. The certificate is not verified: an expired one still shows that a
// node is running. FetchCertificate needs no certificate of its own, because a node presents its
// certificate before it checks the client's.
//
// The unresponsive result is true if something accepted the connection but timed out or hung up
// without presenting a certificate, as a stopped or overloaded process would.
func FetchCertificate(
	ctx context.Context, network Network, address string,
) (cert *x509.Certificate, unresponsive bool) {
	if network == nil {
		network = tcpNetwork{}
	}
	c, err := network.Dial(ctx, address)
	if err != nil {
		return nil, false // nothing is reachable from here
	}
	defer c.Close()
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	client := tls.Client(c, &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{protocolCall},
		InsecureSkipVerify: true, // the caller inspects the certificate
		VerifyConnection: func(s tls.ConnectionState) error {
			cert = s.PeerCertificates[0]
			return nil
		},
	})
	err = client.HandshakeContext(ctx)
	netErr, isNet := errors.AsType[net.Error](err)
	timedOut := (isNet && netErr.Timeout()) || errors.Is(err, context.DeadlineExceeded)
	hungUp := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET)
	unresponsive = cert == nil && (timedOut || hungUp)
	return cert, unresponsive
}
