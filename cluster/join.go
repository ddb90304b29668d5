package cluster

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster/keyring"
	"authd/cluster/peer"
	"authd/keys"
	"authd/state"
	"authd/state/nodes"
)

// A new node starts with only a join token, and connects to the member that created it. The token
// contains the fingerprint of the cluster's CA, by which the node authenticates the member. The
// node then presents the token's secret. The member adds it, and sends the sealed CA and the KEK.
//
// A token exists only in the memory of the process that created it, so no disk or backup has one,
// and a restart cancels it.

const (
	joinTokenLifetime = time.Hour

	joinSecretSize    = 16 // bytes; 128 bits cannot be guessed before a token expires
	caFingerprintSize = 16 // bytes; enough to rule out another CA with the same fingerprint
	joinChecksumSize  = 3  // bytes; detects typing errors
)

// A JoinToken allows one node to join the cluster once.
type JoinToken struct {
	Secret        [joinSecretSize]byte
	CAFingerprint [caFingerprintSize]byte // prefix of the SHA-256 hash of the CA certificate
}

// SecretText returns the token, including its secret, as 56 letters and digits.
func (t JoinToken) SecretText() string {
	data := slices.Concat(t.Secret[:], t.CAFingerprint[:])
	return joinTokenEncoding.EncodeToString(append(data, joinTokenChecksum(data)...))
}

var joinTokenEncoding = base32.StdEncoding.WithPadding(base32.NoPadding)

func joinTokenChecksum(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:joinChecksumSize]
}

// String returns a placeholder that does not reveal the secret.
func (t JoinToken) String() string { return "join token" }

// Format writes the same placeholder as String for every verb.
func (t JoinToken) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, t.String()) }

// MarshalText returns the same placeholder as String. Only [JoinToken.SecretText] encodes the
// secret.
func (t JoinToken) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// ParseJoinToken parses the output of [JoinToken.SecretText], ignoring case. Errors do not include
// the input.
func ParseJoinToken(text string) (t JoinToken, err error) {
	const size = joinSecretSize + caFingerprintSize + joinChecksumSize
	text = strings.TrimSpace(text)
	if want := joinTokenEncoding.EncodedLen(size); len(text) != want {
		return t, fmt.Errorf(
			"the join token must have %d characters, but has %d; copy the entire command that authd node add printed",
			want, len(text))
	}
	data, err := joinTokenEncoding.DecodeString(strings.ToUpper(text))
	if err != nil || len(data) != size ||
		!bytes.Equal(data[size-joinChecksumSize:], joinTokenChecksum(data[:size-joinChecksumSize])) {
		return t, errors.New("the join token contains a typo; copy the command that authd node add printed")
	}
	copy(t.Secret[:], data)
	copy(t.CAFingerprint[:], data[joinSecretSize:])
	return t, nil
}

func (t JoinToken) secretHash() [32]byte { return sha256.Sum256(t.Secret[:]) }

// MatchesCA reports whether the token was created for the cluster with the given DER-encoded CA
// certificate.
func (t JoinToken) MatchesCA(ca []byte) bool { return caFingerprint(ca) == t.CAFingerprint }

func caFingerprint(ca []byte) [caFingerprintSize]byte {
	sum := sha256.Sum256(ca)
	return [caFingerprintSize]byte(sum[:])
}

// An invitation is what a node remembers about a join token that it has created, such as which new
// member may use it.
type invitation struct {
	Member
	expiry time.Time
}

// invitations holds the unused join tokens that this process has created.
type invitations struct {
	node *Node

	// sem guards byHash, and is held while a token is redeemed, so that concurrent joins get
	// different IDs. Unlike a mutex, it lets a waiter give up.
	sem    chan struct{}
	byHash map[[32]byte]invitation // keyed by the hash of the token's secret
}

func (i *invitations) acquire(ctx context.Context) error {
	select {
	case i.sem <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for another node to join: %w", ctx.Err())
	}
}

func (i *invitations) release() { <-i.sem }

// Invite creates a token with which m can join through this process, and returns it with its expiry
// time. It replaces an earlier token for the same address. If m.ID is empty, the node gets an
// unused ID when it joins. A member that has the same address is deleted then. The joining node can
// obtain the key-encryption key with the token, so the caller must allow only an actor who already
// has access to that key.
func (n *Node) Invite(ctx context.Context, actor Actor, m Member) (JoinToken, time.Time, error) {
	ca, err := n.Certificates.caCertificate()
	if err != nil {
		return JoinToken{}, time.Time{}, err
	}
	if err := n.Members.checkNew(n.Members.withDefaultID(m, "")); err != nil {
		return JoinToken{}, time.Time{}, err
	}
	results, _, err := n.Propose(ctx, actor, state.RecordClusterEvent{
		Action:  state.NodeInvited,
		Node:    m.ID,
		Address: m.Address,
		Voter:   m.Voter,
	})
	if err == nil && results[0].Rejection != nil {
		err = results[0].Rejection
	}
	if err != nil {
		return JoinToken{}, time.Time{}, err
	}
	t := JoinToken{CAFingerprint: caFingerprint(ca)}
	rand.Read(t.Secret[:])
	now := n.Now()
	expiry := now.Add(joinTokenLifetime)
	if err := n.invitations.acquire(ctx); err != nil {
		return JoinToken{}, time.Time{}, err
	}
	defer n.invitations.release()
	maps.DeleteFunc(n.invitations.byHash, func(_ [32]byte, old invitation) bool {
		return old.Address == m.Address || old.expiry.Before(now)
	})
	n.invitations.byHash[t.secretHash()] = invitation{m, expiry}
	return t, expiry, nil
}

// withDefaultID returns m unchanged if it has an ID, and otherwise with an ID that no node has ever
// had. It also avoids previousID, the ID that the joining machine had before, because the cluster
// may have no record of that one.
func (ms *Members) withDefaultID(m Member, previousID string) Member {
	st := ms.node.State()
	used := []string{previousID}
	for _, other := range ms.list() {
		used = append(used, other.ID)
	}
	id := st.Nodes().NextNodeID(used)
	for st.History().WasEverMember(id) {
		id = st.Nodes().NextNodeID([]string{id})
	}
	m.ID = cmp.Or(m.ID, id)
	return m
}

// checkNew returns an error if m is malformed, has an ID that was used before, or would replace
// this node.
func (ms *Members) checkNew(m Member) error {
	if r := nodes.CheckIDAndAddress(m.ID, m.Address); r != nil {
		return r
	}
	if ms.node.State().History().WasEverMember(m.ID) || containsMember(ms.list(), m.ID) {
		return fmt.Errorf("%s is or was already a member, and a new node needs a new ID", m.ID)
	}
	if old, _ := ms.findByAddress(m.Address); old.ID == ms.node.config.ID {
		return fmt.Errorf("%s is the address of this node. To replace it, run the command on another node", m.Address)
	}
	return nil
}

// deleteReplaced deletes the member at address, if there is one.
func (ms *Members) deleteReplaced(ctx context.Context, actor Actor, address string) error {
	old, ok := ms.findByAddress(address)
	if !ok {
		return nil
	}
	if len(ms.pollStatus(ctx, []Member{old})) > 0 {
		return fmt.Errorf("%s has the address %s, and is still running. To replace it, stop it first", old.ID, address)
	}
	if err := ms.Remove(ctx, old.ID); err != nil {
		return fmt.Errorf("deleting %s, which has the same address: %w", old.ID, err)
	}
	actor.Reason = "a new node joins at its address"
	_, _, err := ms.node.Propose(ctx, actor, state.RecordClusterEvent{Action: state.NodeDeleted, Node: old.ID})
	return err
}

type joinRPCRequest struct {
	Secret []byte `cbor:"1,keyasint"`
	// StorageVersion is the highest storage version that the new node supports.
	StorageVersion uint16 `cbor:"2,keyasint"`
	WantsKEK       bool   `cbor:"3,keyasint"`
	PreviousID     string `cbor:"4,keyasint"`
	// OnlyCA asks for the sealed CA, and leaves the token unused.
	OnlyCA bool `cbor:"5,keyasint"`
}

type joinRPCResponse struct {
	Error  string     `cbor:"1,keyasint,omitempty"`
	Result JoinResult `cbor:"2,keyasint"`
}

// handleJoin handles a join request and returns a joinRPCResponse.
func (i *invitations) handleJoin(ctx context.Context, from string, body []byte) any {
	var req joinRPCRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return joinRPCResponse{Error: "reading the join request: " + err.Error()}
	}
	reply, err := i.admitNode(ctx, req, from)
	if err != nil {
		host, _, _ := net.SplitHostPort(from) // the port differs with each attempt
		i.node.logRejectedPeer("join request rejected", host, "from", from, "error", err)
		return joinRPCResponse{Error: err.Error()}
	}
	if !req.OnlyCA {
		i.node.logger.Info("node admitted", "peer", reply.ID, "from", from)
	}
	return joinRPCResponse{Result: reply}
}

func (i *invitations) admitNode(ctx context.Context, req joinRPCRequest, from string) (JoinResult, error) {
	n := i.node
	hash := sha256.Sum256(req.Secret)
	if err := i.acquire(ctx); err != nil {
		return JoinResult{}, err
	}
	defer i.release()
	inv, ok := i.byHash[hash]
	if !ok {
		return JoinResult{}, errors.New("unknown join token: it was already used or replaced, " +
			"another node created it, or this node has restarted. Get a new one with: authd node add")
	}
	if late := n.Now().Sub(inv.expiry); late >= 0 {
		return JoinResult{}, fmt.Errorf("the join token expired %s ago. Get a new one with: authd node add",
			late.Round(time.Second))
	}
	if req.OnlyCA {
		return JoinResult{CA: n.State().Nodes().CA()}, nil
	}
	// Do everything that can fail before the token is used up.
	m := n.Members.withDefaultID(inv.Member, req.PreviousID)
	st := n.State()
	if version := st.StorageVersion(); req.StorageVersion < version.Number {
		return JoinResult{}, fmt.Errorf("the cluster uses storage version %d, "+
			"but the new node supports only versions up to %d; install authd %s or later on it",
			version.Number, req.StorageVersion, cmp.Or(version.Release, n.config.Release))
	}
	if err := n.Members.checkNew(m); err != nil {
		return JoinResult{}, err
	}
	joined := JoinResult{ID: m.ID, Address: m.Address, CA: st.Nodes().CA()}
	if req.WantsKEK {
		var err error
		if joined.KEK, err = n.config.ReadKEKFile(); err != nil {
			return JoinResult{}, fmt.Errorf("this node cannot send the KEK: %w", err)
		}
	}
	actor := Actor{ID: "node-join", ClientAddress: from}
	if err := n.Members.deleteReplaced(ctx, actor, m.Address); err != nil {
		return JoinResult{}, err
	}
	results, index, err := n.Propose(ctx, actor, nodes.AdmitNode{ID: m.ID, Address: m.Address, Voter: m.Voter})
	if err == nil && results[0].Rejection != nil {
		err = results[0].Rejection
	}
	if err == nil {
		err = n.WaitApplied(ctx, index)
	}
	if err == nil {
		err = n.Members.checkNew(m) // this node may have lagged behind
	}
	if err != nil {
		return JoinResult{}, fmt.Errorf("using the join token: %w", err)
	}
	delete(i.byHash, hash)
	// The node stays a nonvoter until it has caught up and runVoterPromotion promotes it.
	if err := n.Members.Add(ctx, Member{ID: m.ID, Address: m.Address}); err != nil {
		return JoinResult{}, fmt.Errorf("adding %s: %w; get a new join token with: authd node add", m.ID, err)
	}
	return joined, nil
}

// A JoinResult is the cluster's response to a successful [Join].
type JoinResult struct {
	ID      string   `cbor:"1,keyasint"`
	Address string   `cbor:"2,keyasint"` // the node's address for peer connections
	CA      nodes.CA `cbor:"3,keyasint"`
	KEK     []byte   `cbor:"4,keyasint"` // contents of the KEK file, or nil if not requested
}

// A JoinRequest holds the arguments of [Join].
type JoinRequest struct {
	Token          JoinToken
	WantsKEK       bool   // set unless the operator copied the KEK by hand
	PreviousNodeID string // ID of the node that the machine was before, or ""
	// KEKs, if not nil, must decrypt the cluster's CA. Otherwise the join changes nothing.
	KEKs keys.KEKStore
}

// Join asks the member at address to admit this node.
func Join(ctx context.Context, address string, r JoinRequest) (JoinResult, error) {
	return joinWithNetwork(ctx, nil, address, r)
}

func joinWithNetwork(ctx context.Context, network peer.Network, address string, r JoinRequest) (JoinResult, error) {
	if r.KEKs != nil {
		result, err := r.send(ctx, network, address, true)
		if err != nil {
			return JoinResult{}, err
		}
		if _, err := keyring.CheckKEKOpensCA(result.CA, r.KEKs); err != nil {
			return JoinResult{}, fmt.Errorf("nothing was changed: %w", err)
		}
	}
	return r.send(ctx, network, address, false)
}

func (r JoinRequest) send(ctx context.Context, network peer.Network, address string, onlyCA bool) (JoinResult, error) {
	var reply joinRPCResponse
	err := peer.Join(ctx, network, address, r.Token.verifyChain, joinRPCRequest{
		Secret:         r.Token.Secret[:],
		StorageVersion: state.MaxStorageVersion,
		WantsKEK:       r.WantsKEK,
		PreviousID:     r.PreviousNodeID,
		OnlyCA:         onlyCA,
	}, &reply)
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	if err != nil {
		return JoinResult{}, fmt.Errorf("joining through %s: %w", address, err)
	}
	if !r.Token.MatchesCA(reply.Result.CA.Certificate) {
		return JoinResult{}, fmt.Errorf("joining through %s: the CA does not match the join token", address)
	}
	return reply.Result, nil
}

// verifyChain returns an error unless chain contains the CA with the token's fingerprint, and that
// CA signed the first certificate.
func (t JoinToken) verifyChain(chain []*x509.Certificate) error {
	for _, ca := range chain[1:] {
		sum := caFingerprint(ca.Raw)
		if subtle.ConstantTimeCompare(sum[:], t.CAFingerprint[:]) == 0 {
			continue
		}
		roots := x509.NewCertPool()
		roots.AddCert(ca)
		_, err := chain[0].Verify(x509.VerifyOptions{Roots: roots})
		return err
	}
	return errors.New("the join token is for a different cluster: the CA does not match")
}
