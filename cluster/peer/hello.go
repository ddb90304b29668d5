package peer

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"time"
)

// A Hello is the first message that each node sends after the TLS handshake.
type Hello struct {
	Epoch uint32 // cluster epoch
	// HasState is false for a new node, which belongs to whichever cluster it joins.
	HasState     bool
	AppliedIndex uint64 // log index of the sender's state
	// RecipientNotMember is set if the sender believes that the recipient is not a cluster member.
	RecipientNotMember bool
	// StorageVersion is the version of the sender's data, and MaxStorageVersion is the highest
	// version that its binary supports. Release names a release that supports StorageVersion.
	StorageVersion, MaxStorageVersion uint16
	Release                           string
	// Address is the sender's advertised address.
	Address string
	// ProcessID is a random number that identifies the sender's process. DuplicateProcessID is a
	// process that the sender has found to be using the recipient's identity beside another, or 0.
	ProcessID, DuplicateProcessID uint64
	// Diverged is set if the sender's data is not the cluster's.
	Diverged bool
}

// On the wire, a Hello is a two-byte length followed by the flags, epoch, index, storage versions,
// release, address and process IDs. Later releases may append fields. Older releases ignore those,
// so that they can still parse the message and find out that they are too old.
const (
	helloFixedSize      = 1 + 4 + 8 + 2 + 2 + 1 // up to and including the length of Release
	helloProcessIDsSize = 8 + 8
	maxHelloSize        = 1 << 10
)

const (
	flagHasState           = 1
	flagRecipientNotMember = 2
	flagDiverged           = 4
)

func (h Hello) encode() []byte {
	flags := byte(0)
	if h.HasState {
		flags |= flagHasState
	}
	if h.RecipientNotMember {
		flags |= flagRecipientNotMember
	}
	if h.Diverged {
		flags |= flagDiverged
	}
	release := h.Release[:min(len(h.Release), 255)]
	address := h.Address[:min(len(h.Address), 255)]
	b := binary.BigEndian.AppendUint16(nil, uint16(helloFixedSize+len(release)+1+len(address)+helloProcessIDsSize))
	b = binary.BigEndian.AppendUint32(append(b, flags), h.Epoch)
	b = binary.BigEndian.AppendUint64(b, h.AppliedIndex)
	b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, h.StorageVersion), h.MaxStorageVersion)
	b = append(append(b, byte(len(release))), release...)
	b = append(append(b, byte(len(address))), address...)
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(b, h.ProcessID), h.DuplicateProcessID)
}

func readHello(r io.Reader) (h Hello, err error) {
	var size [2]byte
	if _, err := io.ReadFull(r, size[:]); err != nil {
		return h, err
	}
	b := make([]byte, binary.BigEndian.Uint16(size[:]))
	if len(b) < helloFixedSize || len(b) > maxHelloSize {
		return h, fmt.Errorf("invalid hello size %d", len(b))
	}
	if _, err := io.ReadFull(r, b); err != nil {
		return h, err
	}
	release, rest := cutLengthPrefixedString(b[helloFixedSize-1:])
	address, rest := cutLengthPrefixedString(rest)
	var processIDs [helloProcessIDsSize]byte
	copy(processIDs[:], rest)
	return Hello{
		Epoch: binary.BigEndian.Uint32(b[1:]), AppliedIndex: binary.BigEndian.Uint64(b[5:]),
		HasState: b[0]&flagHasState != 0, RecipientNotMember: b[0]&flagRecipientNotMember != 0,
		StorageVersion: binary.BigEndian.Uint16(b[13:]), MaxStorageVersion: binary.BigEndian.Uint16(b[15:]),
		Release: release, Address: address, Diverged: b[0]&flagDiverged != 0,
		ProcessID: binary.BigEndian.Uint64(processIDs[:]), DuplicateProcessID: binary.BigEndian.Uint64(processIDs[8:]),
	}, nil
}

// cutLengthPrefixedString splits a string with a one-byte length prefix off the front of b. If b is
// too short, it returns as much of the string as is present.
func cutLengthPrefixedString(b []byte) (s string, rest []byte) {
	if len(b) == 0 {
		return "", nil
	}
	end := min(len(b), 1+int(b[0]))
	return string(b[1:end]), b[end:]
}

// exchangeHello sends this node's Hello and returns the peer's. The client writes first, because
// simultaneous writes would deadlock on an unbuffered connection.
func (t *Transport) exchangeHello(ctx context.Context, c net.Conn, peer string, isClient bool) (remote Hello, err error) {
	if deadline, ok := ctx.Deadline(); ok {
		c.SetDeadline(deadline)
	}
	stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	local := t.cfg.LocalHello(peer)
	if t.advertise != nil {
		local.Address = t.advertise.String()
	}
	msg := local.encode()
	if isClient {
		_, err = c.Write(msg)
	}
	if err == nil {
		remote, err = readHello(c)
	}
	if err == nil && !isClient {
		_, err = c.Write(msg)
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
