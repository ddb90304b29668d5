package cluster

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/x509"
	"encoding/base32"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"authd/cluster/peer"
	"authd/cluster/state"
	"authd/cluster/state/apply"
	"authd/cluster/state/nodes"
)

// A new node starts with only a join token. It generates its own key and connects to the member
// that created the token. The token contains the fingerprint of the cluster's CA, by which the node
// authenticates the member. The node then presents the token's secret and requests a certificate.
// The member commits the use of the token to the log before it returns the certificate, so each
// token works once in the whole cluster. It then adds the node.
//
// The member also sends the KEK if root created the token on that host (see [Node.ShareKEKOnJoin]).
// An operator who creates a token over the network must copy the KEK by hand. A stolen admin token
// therefore cannot decrypt the private keys in old backups.

const (
	// invitationWaitTimeout is how long a member waits for an unknown invitation, in case it lags
	// behind the node that created the token.
	invitationWaitTimeout = time.Second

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

// GoString returns the same placeholder as String.
func (t JoinToken) GoString() string { return t.String() }

// Format writes the same placeholder as String for every verb.
func (t JoinToken) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, t.String()) }

// LogValue returns the same placeholder as String.
func (t JoinToken) LogValue() slog.Value { return slog.StringValue(t.String()) }

// MarshalText returns the same placeholder as String. Only [JoinToken.SecretText] encodes the
// secret.
func (t JoinToken) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// ParseJoinToken parses the output of [JoinToken.SecretText], ignoring case. Errors do not include
// the input.
func ParseJoinToken(text string) (t JoinToken, err error) {
	const size = joinSecretSize + caFingerprintSize + joinChecksumSize
	text = strings.TrimSpace(text)
	if want := joinTokenEncoding.EncodedLen(size); len(text) != want {
		return t, fmt.Errorf("the join token must have %d characters, but has %d; copy the entire command that authd node add printed", want, len(text))
	}
	data, err := joinTokenEncoding.DecodeString(strings.ToUpper(text))
	if err != nil || len(data) != size || !bytes.Equal(data[size-joinChecksumSize:], joinTokenChecksum(data[:size-joinChecksumSize])) {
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

// Invite creates a join token for the node m that is valid for ttl, and returns it with its expiry
// time. If m is already a member, the token only gets it a new certificate. The certificate names
// m.ID, the host of m.Address, and apiHosts, which are further addresses and names at which clients
// reach the node's API.
func (n *Node) Invite(ctx context.Context, actor Actor, m Member, apiHosts []string, ttl time.Duration) (JoinToken, time.Time, error) {
	authority := n.State().Nodes().CA()
	if len(authority.Certificate) == 0 {
		return JoinToken{}, time.Time{}, errNoCA
	}
	t := JoinToken{CAFingerprint: caFingerprint(authority.Certificate)}
	if _, err := rand.Read(t.Secret[:]); err != nil {
		return JoinToken{}, time.Time{}, err
	}
	expiry := n.Now().Add(ttl)
	results, _, err := n.Propose(ctx, actor, nodes.InviteNode{Invitation: nodes.Invitation{
		ID: m.ID, Address: m.Address, Voter: m.Voter, TokenSecretHash: t.secretHash(), ExpiresAt: expiry.Unix(), APIHosts: apiHosts,
	}})
	if err == nil && results[0].Rejection != nil {
		err = fmt.Errorf("inviting %s: %w", m.ID, results[0].Rejection)
	}
	if err != nil {
		return JoinToken{}, time.Time{}, err
	}
	return t, expiry, nil
}

// kekSharingTokens records the join tokens for which this node sends the KEK to the joining node.
type kekSharingTokens struct {
	mu           sync.Mutex             // guards expiryByHash
	expiryByHash map[[32]byte]time.Time // keyed by the hash of the token's secret
}

// ShareKEKOnJoin makes this node send the KEK to the node that joins with t. The permission is kept
// only in this node's memory, so it ends with a restart and does not apply to other members.
func (n *Node) ShareKEKOnJoin(t JoinToken, expiry time.Time) {
	n.kekSharingTokens.mu.Lock()
	defer n.kekSharingTokens.mu.Unlock()
	maps.DeleteFunc(n.kekSharingTokens.expiryByHash, func(_ [32]byte, expiry time.Time) bool { return expiry.Before(n.Now()) })
	if n.kekSharingTokens.expiryByHash == nil {
		n.kekSharingTokens.expiryByHash = map[[32]byte]time.Time{}
	}
	n.kekSharingTokens.expiryByHash[t.secretHash()] = expiry
}

// kekForToken returns the contents of the KEK file, provided that [Node.ShareKEKOnJoin] was called
// for t.
func (n *Node) kekForToken(t JoinToken) ([]byte, error) {
	n.kekSharingTokens.mu.Lock()
	_, ok := n.kekSharingTokens.expiryByHash[t.secretHash()]
	n.kekSharingTokens.mu.Unlock()
	if !ok || n.config.ReadKEKFile == nil {
		return nil, errors.New("this node cannot send the KEK, because the join token was generated on another node or over the network, or the node has restarted since. " +
			"Run authd node add again as root on this node; or copy the KEK file from a node to the new machine and run authd join with --kek-file. " +
			"If a command supplies the KEK, run authd join with --kek-command")
	}
	text, err := n.config.ReadKEKFile()
	if err != nil {
		return nil, fmt.Errorf("this node cannot send the KEK: %w", err)
	}
	return text, nil
}

type joinRPCRequest struct {
	Secret []byte `cbor:"2,keyasint"`
	CSR    []byte `cbor:"3,keyasint"` // PKCS #10 (RFC 2986); only its public key is used
	// StorageVersion is the highest storage version that the new node supports.
	StorageVersion uint16 `cbor:"4,keyasint"`
	WantsKEK       bool   `cbor:"5,keyasint"`
	PreviousID     string `cbor:"6,keyasint"`
}

type joinRPCResponse struct {
	Error     string   `cbor:"1,keyasint,omitempty"`
	Chain     [][]byte `cbor:"2,keyasint"`
	ClusterID string   `cbor:"3,keyasint"`
	Address   string   `cbor:"4,keyasint"` // the new node's peer address, as the operator gave it
	APIHosts  []string `cbor:"5,keyasint"` // the new node's API hosts, as the operator gave them
	ID        string   `cbor:"6,keyasint"` // the new node's ID
	KEK       []byte   `cbor:"7,keyasint"` // contents of the KEK file
}

// handleJoin handles a join request and returns a joinRPCResponse.
func (n *Node) handleJoin(ctx context.Context, from string, body []byte) any {
	var req joinRPCRequest
	if err := cbor.Unmarshal(body, &req); err != nil {
		return joinRPCResponse{Error: "reading the join request: " + err.Error()}
	}
	reply, err := n.admitNode(ctx, req, from)
	if err != nil {
		host, _, _ := net.SplitHostPort(from) // the port differs with each attempt
		n.logRejectedPeer("join request rejected", host, "from", from, "error", err)
		return joinRPCResponse{Error: err.Error()}
	}
	n.logger.Info("node admitted", "peer", reply.ID, "from", from)
	return reply
}

func (n *Node) admitNode(ctx context.Context, req joinRPCRequest, from string) (joinRPCResponse, error) {
	if len(req.Secret) != joinSecretSize {
		return joinRPCResponse{}, errors.New("malformed join token")
	}
	t := JoinToken{Secret: [joinSecretSize]byte(req.Secret)}
	// Validate the token locally first, so that an attacker cannot fill the log with proposals.
	invitation, ok := n.waitForInvitation(ctx, t)
	if !ok {
		return joinRPCResponse{}, invalidJoinTokenError(invitation, n.Now())
	}
	if req.PreviousID != "" && req.PreviousID != invitation.ID {
		return joinRPCResponse{}, fmt.Errorf("the join token is for the new node %s, but this machine has the files of %s. If you no longer need them, run this and then join again: systemctl stop authd-dns; rm -r /etc/authd-dns/* /var/lib/authd-dns/*",
			invitation.ID, apply.Quote(req.PreviousID))
	}
	if version := n.State().StorageVersion(); req.StorageVersion < version.Number {
		return joinRPCResponse{}, fmt.Errorf("the cluster uses storage version %d, but the new node supports only versions up to %d; install authd %s or later on it", version.Number, req.StorageVersion, version.Release)
	}
	csr, err := x509.ParseCertificateRequest(req.CSR)
	if err == nil {
		err = csr.CheckSignature()
	}
	if err != nil {
		return joinRPCResponse{}, fmt.Errorf("reading certificate request: %w", err)
	}
	host, _, err := net.SplitHostPort(invitation.Address)
	if err != nil {
		return joinRPCResponse{}, fmt.Errorf("address of %s: %w", invitation.ID, err)
	}
	// Do everything that can fail before the token is used up.
	chain, err := n.Certificates.issueChain(csr.PublicKey, invitation.ID, append([]string{host}, invitation.APIHosts...))
	if err != nil {
		return joinRPCResponse{}, err
	}
	var kek []byte
	if req.WantsKEK {
		if kek, err = n.kekForToken(t); err != nil {
			return joinRPCResponse{}, err
		}
	}
	results, _, err := n.Propose(ctx, Actor{ID: "node-join", ClientAddress: from}, nodes.AdmitNode{ID: invitation.ID, TokenSecretHash: t.secretHash()})
	if err == nil && results[0].Rejection != nil {
		err = results[0].Rejection
	}
	if err != nil {
		return joinRPCResponse{}, fmt.Errorf("using the join token: %w", err)
	}
	if !containsMember(n.Members.list(), invitation.ID) {
		// The node stays a nonvoter until it has caught up and runVoterPromotion promotes it.
		if err := n.Members.Add(ctx, Member{ID: invitation.ID, Address: invitation.Address}); err != nil {
			return joinRPCResponse{}, fmt.Errorf("adding %s: %w; get a new join token with: authd node add", invitation.ID, err)
		}
	}
	return joinRPCResponse{ID: invitation.ID, Chain: chain, ClusterID: n.State().Settings().ClusterID, Address: invitation.Address, APIHosts: invitation.APIHosts, KEK: kek}, nil
}

// invalidJoinTokenError explains why the join token for invitation was rejected. An invitation
// without an ID means that the token is unknown.
func invalidJoinTokenError(invitation nodes.Invitation, now time.Time) error {
	switch {
	case invitation.ID == "":
		return errors.New("unknown join token: it was already used, or was replaced by a newer token for the same node. Get a new one with: authd node add")
	case invitation.AdmittedAt != 0:
		return errors.New("the join token was already used. Get a new one with: authd node add")
	}
	return fmt.Errorf("the join token expired %s ago. Get a new one with: authd node add", now.Sub(time.Unix(invitation.ExpiresAt, 0)).Round(time.Second))
}

// waitForInvitation returns the invitation for t and reports whether it is still valid. It waits
// briefly for an unknown one, because this node may lag behind the node that created it.
func (n *Node) waitForInvitation(ctx context.Context, t JoinToken) (invitation nodes.Invitation, valid bool) {
	ctx, cancel := context.WithTimeout(ctx, invitationWaitTimeout)
	defer cancel()
	for {
		changed := n.fsm.nextChange()
		all := n.State().Nodes().Invitations()
		if i := slices.IndexFunc(all, func(inv nodes.Invitation) bool { return inv.TokenSecretHash == t.secretHash() }); i >= 0 {
			return all[i], all[i].AcceptsToken(t.secretHash(), n.Now().Unix())
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nodes.Invitation{}, false
		}
	}
}

// A JoinResult is the cluster's response to a successful [Join].
type JoinResult struct {
	ID        string
	Chain     [][]byte // the node's certificate and the CA's, in DER
	ClusterID string
	Address   string // the node's address for peer connections
	// APIHosts lists the addresses and names of the node's API that were passed to authd node add.
	// It is often empty.
	APIHosts []string
	KEK      []byte // contents of the KEK file, or nil if it was not requested
}

// A JoinRequest holds the arguments of [Join].
type JoinRequest struct {
	Token          JoinToken
	CSR            []byte // certificate signing request, in DER
	WantsKEK       bool   // set unless the operator copied the KEK by hand
	PreviousNodeID string // node ID in files that already exist on the host, or ""
}

// Join asks the member at address to admit this node and to issue its certificate.
func Join(ctx context.Context, address string, r JoinRequest) (JoinResult, error) {
	return joinWithNetwork(ctx, nil, address, r)
}

func joinWithNetwork(ctx context.Context, network peer.Network, address string, r JoinRequest) (JoinResult, error) {
	var reply joinRPCResponse
	err := peer.Join(ctx, network, address, r.Token.verifyChain, joinRPCRequest{
		Secret: r.Token.Secret[:], CSR: r.CSR, StorageVersion: state.MaxStorageVersion, WantsKEK: r.WantsKEK, PreviousID: r.PreviousNodeID,
	}, &reply)
	if err == nil && reply.Error != "" {
		err = errors.New(reply.Error)
	}
	if err == nil && len(reply.Chain) != 2 {
		err = errors.New("response contains no certificate")
	}
	if err != nil {
		return JoinResult{}, fmt.Errorf("joining through %s: %w", address, err)
	}
	if caFingerprint(reply.Chain[1]) != r.Token.CAFingerprint {
		return JoinResult{}, fmt.Errorf("joining through %s: the certificate's CA does not match the join token", address)
	}
	return JoinResult{ID: reply.ID, KEK: reply.KEK, Chain: reply.Chain, ClusterID: reply.ClusterID, Address: reply.Address, APIHosts: reply.APIHosts}, nil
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
