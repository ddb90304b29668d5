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
	// Position identifies the last log entry that the sender has applied.
	Position LogPosition
	// LacksRecipientHistory is set if the recipient has applied entries that the sender's log lacks
	// or contradicts, and the sender does not know it as a member.
	LacksRecipientHistory bool
	// OriginProof shows that the sender has received the beginning of a particular cluster's log.
	OriginProof uint64
}

// A LogPosition has the fields of the type with the same name in package state.
type LogPosition struct{ Index, Term, EntryID, TermID uint64 }

// On the wire, a Hello is a two-byte length followed by the flags, epoch, index, storage versions,
// release, address, process IDs, position and origin proof. Later releases may append fields. Older
// releases ignore those, so that they can still parse the message and find out that they are too
// old.
const (
	helloFixedSize   = 1 + 4 + 8 + 2 + 2 + 1 // up to and including the length of Release
	helloTrailerSize = 7 * 8                 // the process IDs, the position and the origin proof
	maxHelloSize     = 1 << 10
)

const (
	flagHasState              = 1
	flagRecipientNotMember    = 2
	flagDiverged              = 4
	flagLacksRecipientHistory = 8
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
	if h.LacksRecipientHistory {
		flags |= flagLacksRecipientHistory
	}
	release := h.Release[:min(len(h.Release), 255)]
	address := h.Address[:min(len(h.Address), 255)]
	b := binary.BigEndian.AppendUint16(nil, uint16(helloFixedSize+len(release)+1+len(address)+helloTrailerSize))
	b = binary.BigEndian.AppendUint32(append(b, flags), h.Epoch)
	b = binary.BigEndian.AppendUint64(b, h.AppliedIndex)
	b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, h.StorageVersion), h.MaxStorageVersion)
	b = append(append(b, byte(len(release))), release...)
	b = append(append(b, byte(len(address))), address...)
	for _, v := range []uint64{h.ProcessID, h.DuplicateProcessID, h.Position.Index, h.Position.Term, h.Position.EntryID, h.Position.TermID, h.OriginProof} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	return b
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
	var trailer [helloTrailerSize]byte
	copy(trailer[:], rest)
	word := func(i int) uint64 { return binary.BigEndian.Uint64(trailer[8*i:]) }
	return Hello{
		Epoch: binary.BigEndian.Uint32(b[1:]), AppliedIndex: binary.BigEndian.Uint64(b[5:]),
		HasState: b[0]&flagHasState != 0, RecipientNotMember: b[0]&flagRecipientNotMember != 0,
		StorageVersion: binary.BigEndian.Uint16(b[13:]), MaxStorageVersion: binary.BigEndian.Uint16(b[15:]),
		Release: release, Address: address, Diverged: b[0]&flagDiverged != 0,
		ProcessID: word(0), DuplicateProcessID: word(1), Position: LogPosition{word(2), word(3), word(4), word(5)},
		LacksRecipientHistory: b[0]&flagLacksRecipientHistory != 0, OriginProof: word(6),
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
	send := func() error {
		local := t.cfg.LocalHello(peer, remote)
		if address := t.advertise.Load(); address != nil {
			local.Address = *address
		}
		_, err := c.Write(local.encode())
		return err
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
