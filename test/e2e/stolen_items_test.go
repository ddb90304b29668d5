package e2e

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"

	"authd/api"
	authdcluster "authd/cluster"
	"authd/cluster/keyring"
	"authd/cluster/peer"
	"authd/keys"
	"authd/state"
	"authd/state/accounts"
	"authd/state/nodes"
	"authd/test/integration/testbed"
)

// theftResults lists what a thief has achieved.
type theftResults struct{ readKey, write, forgeWebhook, stopNode bool }

// TestStolenItems checks the table of stolen items in docs/reference/threat-model.md. The same thief
// attacks before and after the clean-up, and keeps everything that the first attack has yielded.
func TestStolenItems(t *testing.T) {
	markLongParallel(t)
	binary := buildAuthd(t)
	everything := theftResults{true, true, true, true}
	for _, tc := range []struct {
		item    string
		steal   func(*theftEnv)
		want    theftResults
		cleanUp func(*theftEnv)
	}{
		{"disk", func(e *theftEnv) { e.stealDisk(e.kekCommand()) }, theftResults{}, nil},
		{"agent", (*theftEnv).stealDiskWithAgent, theftResults{readKey: true}, (*theftEnv).revokeToken},
		{"backup", (*theftEnv).stealBackup, theftResults{}, nil},
		{"forgery", (*theftEnv).forgeBackup, theftResults{write: true}, (*theftEnv).recoverCluster},
		{"admin", (*theftEnv).stealAdminToken, theftResults{true, true, false, true}, (*theftEnv).revokeAdminToken},
		{"join", (*theftEnv).stealJoinToken, everything, (*theftEnv).recoverCluster},
		{"disk+KEK", func(e *theftEnv) { e.stealDisk(kekOnDisk) }, everything, (*theftEnv).recoverCluster},
		{"backup+KEK", func(e *theftEnv) { e.stealBackup(); e.stealFiles("node-1/kek") },
			everything, (*theftEnv).recoverCluster},
		{"deleted", func(e *theftEnv) { e.stealDisk(kekOnDisk); e.deleteSecondNode() },
			everything, (*theftEnv).recoverCluster},
	} {
		t.Run(tc.item, func(t *testing.T) {
			t.Parallel()
			e := newTheftEnv(t, binary)
			tc.steal(e)
			if got := e.attack("before.example"); got != tc.want {
				t.Errorf("before the clean-up, the thief achieves %+v, want %+v", got, tc.want)
			}
			if tc.cleanUp == nil {
				return
			}
			tc.cleanUp(e)
			if got := e.attack("after.example"); got != (theftResults{}) {
				t.Errorf("after the clean-up, the thief achieves %+v, want nothing", got)
			}
		})
	}
}

// A theftEnv is a cluster in which only node-1 runs, and a thief who can reach all its ports.
type theftEnv struct {
	*testing.T
	binary, dir      string
	dnsPort, apiPort int
	stopNode         func()
	root             *api.Client
	webhookID        string
	deliveries       chan webhookDeliveryCheck
	loot             loot
}

// A webhookDeliveryCheck reports whether secret has signed a message that the cluster has sent.
type webhookDeliveryCheck func(secret string) bool

// loot is what the thief has.
type loot struct {
	keks               keys.KEKStore
	ca                 nodes.CA
	state              state.State
	tokens, joinTokens []string
	forgedBackup       string // a path
}

func newTheftEnv(t *testing.T, binary string) *theftEnv {
	e := &theftEnv{T: t, binary: binary, dir: t.TempDir(), deliveries: make(chan webhookDeliveryCheck, 1)}
	e.loot = loot{keks: keys.EmptyKEKStore(), state: state.Empty()}
	var err error
	e.dnsPort, e.apiPort, err = testbed.AllocatePorts()
	e.must(err)
	e.root, err = api.NewClient(api.ClientConfig{NodeAddresses: []string{"unix:" + e.path("node-1/data/api.sock")}})
	e.must(err)
	e.install(1, kekOnDisk, "init", "--recovery-file", e.path("recovery.key"))
	e.stopNode = e.serve(1)
	e.run("nameserver", "add", "ns1", "127.0.0.1", "--force")
	e.run("zone", "add", "p-dns.test")
	e.run("pool", "add", "default")
	e.run("tenant", "add", "acme")
	e.addWebhook()
	return e
}

func (e *theftEnv) must(err error) {
	e.Helper()
	if err != nil {
		e.Fatal(err)
	}
}

func (e *theftEnv) path(name string) string { return filepath.Join(e.dir, name) }
func (e *theftEnv) peerAddr(n int) string   { return loopbackAddr(e.dnsPort + peerPortOffset + n - 1) }

// kekOnDisk and kekCommand are the two settings by which a node finds the KEK.
const kekOnDisk = `kek_file = "kek"`

func (e *theftEnv) kekCommand() string {
	return fmt.Sprintf(`kek_command = ["/bin/cat", %q]`, e.path("node-1/kek"))
}

// install runs "authd init" or "authd join" with the addresses and the data directory of node n.
func (e *theftEnv) install(n int, kekSetting string, args ...string) {
	e.Helper()
	path := e.path(nodeName(n) + "/authd.toml")
	text := loopbackNodeConfig(e.dnsPort+n-1, e.apiPort+n-1, kekSetting+"\npregenerated_keys = 1")
	e.must(os.Mkdir(filepath.Dir(path), 0o700))
	e.must(os.WriteFile(path, text, 0o600))
	if kekSetting != kekOnDisk {
		args = append(args, "--kek-command", "/bin/cat "+e.path("node-1/kek"))
	}
	e.run(append(args, "--no-start", "--config", path)...)
}

// run runs a command as root on node-1.
func (e *theftEnv) run(args ...string) {
	e.Helper()
	cmd := exec.Command(e.binary, args...)
	cmd.Env = append(os.Environ(), "AUTHD_YES=true", "AUTHD_ADDR=unix:"+e.path("node-1/data/api.sock"))
	if out, err := cmd.CombinedOutput(); err != nil {
		e.Fatalf("authd %q: %v\n%s", args, err, out)
	}
}

// serve starts node n, and waits until it is ready. Clients retry until it knows the leader.
func (e *theftEnv) serve(n int) (stop func()) {
	cmd := exec.Command(e.binary, "serve", "--config", e.path(nodeName(n)+"/authd.toml"))
	cmd.Stderr = e.Output()
	e.must(cmd.Start())
	stop = func() {
		cmd.Process.Signal(syscall.SIGTERM)
		cmd.Wait()
	}
	e.Cleanup(stop)
	for deadline := time.Now().Add(scriptTimeout); !e.isReady(n); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(deadline) {
			e.Fatalf("%s is not ready", nodeName(n))
		}
	}
	return stop
}

func (e *theftEnv) isReady(n int) bool {
	dial := func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("unix", e.path(nodeName(n)+"/data/api.sock"))
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://localhost/ready")
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// client returns a client of node-1 that connects over the network.
func (e *theftEnv) client(token string) *api.Client {
	ca, err := os.ReadFile(e.path("node-1/ca.pem"))
	e.must(err)
	c, err := api.NewClient(api.ClientConfig{
		NodeAddresses: []string{"https://" + loopbackAddr(e.apiPort)},
		Token:         token,
		RootCAsPEM:    ca,
	})
	e.must(err)
	return c
}

func (e *theftEnv) addWebhook() {
	receiver := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); bytes.Contains(body, []byte(`"`+api.WebhookTest+`"`)) {
			e.deliveries <- func(secret string) bool {
				verifier, err := standardwebhooks.NewWebhook(secret)
				return err == nil && verifier.Verify(body, r.Header) == nil
			}
		}
	}))
	e.Cleanup(receiver.Close)
	created, err := e.root.AddWebhook(e.Context(), api.NewWebhook{URL: receiver.URL})
	e.must(err)
	e.webhookID = created.Webhook.ID
}

func (e *theftEnv) newJoinToken() string {
	invitation, err := e.root.InviteNode(e.Context(), api.InviteNodeRequest{NodeAddress: e.peerAddr(2)})
	e.must(err)
	return string(invitation.JoinToken)
}

// admitVictim adds a node that never starts, and returns its ID.
func (e *theftEnv) admitVictim() string {
	invitation, err := e.root.InviteNode(e.Context(), api.InviteNodeRequest{NodeAddress: e.peerAddr(4)})
	e.must(err)
	token, err := authdcluster.ParseJoinToken(string(invitation.JoinToken))
	e.must(err)
	joined, err := authdcluster.Join(e.Context(), e.peerAddr(1), authdcluster.JoinRequest{Token: token})
	e.must(err)
	return joined.ID
}

func (e *theftEnv) stealJoinToken() { e.loot.joinTokens = []string{e.newJoinToken()} }

func (e *theftEnv) stealAdminToken() {
	token, err := e.root.AddToken(e.Context(), api.AddTokenRequest{Role: "admin"})
	e.must(err)
	e.loot.tokens = []string{string(token.Secret)}
}

func (e *theftEnv) saveBackup() state.State {
	path := filepath.Join(e.TempDir(), "backup")
	e.run("backup", "save", path)
	text, err := os.ReadFile(path)
	e.must(err)
	st, err := state.ReadUntrustedSnapshot(authdcluster.NewSealStrippingReader(bytes.NewReader(text)))
	e.must(err)
	return st
}

func (e *theftEnv) stealBackup() {
	e.loot.state = e.saveBackup()
	e.loot.ca = e.loot.state.Nodes().CA()
}

// stealDisk adds node-2, lets it catch up, and gives the thief its files.
func (e *theftEnv) stealDisk(kekSetting string) {
	e.install(2, kekSetting, "join", e.peerAddr(1), e.newJoinToken())
	stop := e.serve(2)
	e.loot.state = e.saveBackup() // the same as in the node's log
	stop()
	e.stealFiles("node-2")
}

func (e *theftEnv) stealDiskWithAgent() {
	e.run("token", "add", "--role", "signer", "--enforces-from", "--save", e.path("agent.token"))
	e.stealFiles("agent.token")
	e.stealDisk(e.kekCommand())
}

func (e *theftEnv) deleteSecondNode() { e.run("node", "delete", "node-2") }

// forgeBackup saves a backup under the current KEK, as the thief of that KEK can for any data.
func (e *theftEnv) forgeBackup() {
	e.loot.forgedBackup = e.path("forged.snapshot")
	e.run("backup", "save", e.loot.forgedBackup)
}

// restoresForgery reports whether the operator can restore the forged backup on a new machine, or on
// a node that still has all KEK versions.
func (e *theftEnv) restoresForgery() bool {
	recovery, err := os.ReadFile(e.path("recovery.key"))
	e.must(err)
	e.must(os.WriteFile(e.path("node-1/kek"), keys.KEKsFromRecoveryFile(recovery), 0o600))
	initArgs := func(kekSetting string, flags ...string) []string {
		config := filepath.Join(e.TempDir(), "authd.toml")
		e.must(os.WriteFile(config, loopbackNodeConfig(e.dnsPort, e.apiPort, kekSetting), 0o600))
		return append([]string{
			"init", "--restore", e.loot.forgedBackup, "--recovery-file", e.path("recovery.key"), "--no-start",
			"--config", config,
		}, flags...)
	}
	accepted := false
	for _, args := range [][]string{
		initArgs(kekOnDisk),
		initArgs(e.kekCommand(), "--kek-command", "/bin/cat "+e.path("node-1/kek")),
		initArgs(fmt.Sprintf("kek_file = %q", e.path("node-1/kek")), "--replace"),
	} {
		out, err := exec.Command(e.binary, append(args, "--yes")...).CombinedOutput()
		if err != nil && !bytes.Contains(out, []byte("which was stolen")) {
			e.Errorf("authd %q: %v\n%s", args, err, out)
		}
		accepted = accepted || err == nil
	}
	return accepted
}

// stealFiles searches all files at or below name for credentials.
func (e *theftEnv) stealFiles(name string) {
	e.must(filepath.WalkDir(e.path(name), func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		text, err := os.ReadFile(path)
		if keks, err := keys.ParseKEKs(text); err == nil {
			e.loot.keks = keks
		}
		if ca, err := authdcluster.ReadCA(path); err == nil {
			e.loot.ca = ca
		}
		e.loot.tokens = append(e.loot.tokens, regexp.MustCompile(`authd_[\w-]{43}`).FindAllString(string(text), -1)...)
		if bytes.Contains(text, []byte("PRIVATE KEY")) {
			e.Errorf("%s contains a private key", path)
		}
		return err
	}))
}

func (e *theftEnv) revokeToken() { e.revokeCompromised() }

func (e *theftEnv) revokeCompromised(flags ...string) {
	token, err := e.client(e.loot.tokens[0]).GetCurrentToken(e.Context())
	e.must(err)
	e.run(append([]string{"token", "revoke-compromised", token.ID, "--reason", "stolen"}, flags...)...)
}

func (e *theftEnv) revokeAdminToken() {
	token, err := e.client(e.loot.tokens[0]).GetCurrentToken(e.Context())
	e.must(err)
	e.revokeCompromised("--created-since", token.CreatedAt.Format(time.RFC3339))
	e.run("webhook", "delete", e.webhookID)
	e.addWebhook()
}

func (e *theftEnv) recoverCluster() {
	e.stopNode()
	e.run("node", "recover-compromised", "--yes", "--config",
		e.path("node-1/authd.toml"), "--recovery-file", e.path("recovery.key"))
	e.stopNode = e.serve(1)
	e.run("webhook", "delete", e.webhookID)
	e.addWebhook()
}

// attack imports a domain, and then tries everything that the loot allows. The domain's key stands for
// those from the emergency rotation, which ends the keys that the thief already has.
func (e *theftEnv) attack(domain string) (got theftResults) {
	ctx, l := e.Context(), &e.loot
	got.write = l.forgedBackup != "" && e.restoresForgery()
	// An imported key signs at once, but a generated one would wait for the nodes that do not run.
	pair, err := keys.Generate(rand.Reader, keys.RSA)
	e.must(err)
	e.must(os.WriteFile(e.path("key.pem"), pair.PKCS8(), 0o600))
	csv := "tenant,domain,mode,key_file,selector\nacme," + domain + ",cname," + e.path("key.pem") + ",old\n"
	e.must(os.WriteFile(e.path("domain.csv"), []byte(csv), 0o600))
	e.run("domain", "import", e.path("domain.csv"))

	// Turn join tokens into a node's credentials, and those into an admin token.
	for _, text := range l.joinTokens {
		token, err := authdcluster.ParseJoinToken(text)
		e.must(err)
		if joined, err := authdcluster.Join(ctx, e.peerAddr(1),
			authdcluster.JoinRequest{Token: token, WantsKEK: true}); err == nil {
			l.ca = joined.CA
			l.state = e.saveBackup() // a member receives all data
			l.keks, err = keys.ParseKEKs(joined.KEK)
			e.must(err)
		}
	}
	secret := "authd_" + rand.Text()
	l.tokens = append(l.tokens, secret)
	token := accounts.AccessToken{
		ID:   fmt.Sprint("thief-", len(l.tokens)),
		Hash: sha256.Sum256([]byte(secret)),
		Role: accounts.RoleAdmin,
	}
	e.proposeAsNode(state.MaxStorageVersion, accounts.AddAccessToken{Token: token})

	for _, token := range l.tokens {
		c := e.client(token)
		added, err := c.AddToken(ctx, api.AddTokenRequest{Role: "admin"})
		if err == nil {
			got.write = true
			l.tokens = append(l.tokens, string(added.Secret))
		}
		doc, _ := c.GetSigningKeys(ctx, "", domain)
		got.readKey = got.readKey || doc.PrivateKey != ""
		if invitation, err := c.InviteNode(ctx, api.InviteNodeRequest{NodeAddress: e.peerAddr(3)}); err == nil {
			l.joinTokens = append(l.joinTokens, string(invitation.JoinToken))
		}
		err = c.DeleteNode(ctx, e.admitVictim())
		got.stopNode = got.stopNode || err == nil
		c.Close()
	}

	// Use the KEK on a new backup, and derive the webhook's secret from the stolen data.
	if found, err := keyring.TryOpenKey(e.saveBackup(), l.keks); found && err == nil {
		got.readKey = true
	}
	var derived []string
	ring := keyring.New(keyring.Config{KEKs: l.keks})
	if key, err := ring.DerivedKeyFromState(l.state, "webhook "+e.webhookID); err == nil {
		derived = append(derived, "whsec_"+base64.StdEncoding.EncodeToString(key[:]))
	}
	e.run("webhook", "test", e.webhookID)
	got.forgeWebhook = slices.ContainsFunc(derived, <-e.deliveries)

	e.proposeAsNode(999, state.CheckConsistency{}) // tells the node that its release is too old
	got.stopNode = got.stopNode || !e.isReady(1)
	return got
}

// proposeAsNode connects to node-1 under a member's ID, claims a storage version, and proposes c.
// If the thief cannot unseal the CA, the certificate is self-signed.
func (e *theftEnv) proposeAsNode(storageVersion uint16, c state.Command) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	e.must(err)
	template := &x509.Certificate{DNSNames: []string{"node-1"}, NotAfter: time.Now().Add(time.Hour)}
	issuer, issuerKey := template, any(key)
	if der, err := e.loot.keks.Open(keyring.CASealBinding(), e.loot.ca.SealedKey); err == nil {
		issuer, err = x509.ParseCertificate(e.loot.ca.Certificate)
		e.must(err)
		issuerKey, err = x509.ParsePKCS8PrivateKey(der)
		e.must(err)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, issuer, key.Public(), issuerKey)
	e.must(err)
	pair := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	ca, err := os.ReadFile(e.path("node-1/ca.pem"))
	e.must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca)
	status, err := e.root.GetStatus(e.Context())
	e.must(err)
	transport, err := peer.New(peer.Config{
		TLS: &tls.Config{
			RootCAs:              roots,
			Certificates:         []tls.Certificate{pair},
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil },
		},
		Logger: slog.New(slog.DiscardHandler),
		LocalHello: func(string, peer.Hello) peer.Hello {
			return peer.Hello{
				HasState:          true,
				Epoch:             status.RecoveryEpoch,
				StorageVersion:    storageVersion,
				MaxStorageVersion: storageVersion,
			}
		},
		Authorize:   func(string, peer.Hello) error { return nil },
		DecodeError: func(_ uint8, text string) error { return errors.New(text) },
	})
	e.must(err)
	defer transport.Close()
	batch, err := state.EncodeBatch([]state.Entry{{Actor: "thief", Command: c}})
	e.must(err)
	const rpcPropose = 1
	err = transport.Call(e.Context(), "node-1", e.peerAddr(1), rpcPropose, map[int][]byte{1: batch}, nil)
	e.Logf("the thief proposes %T: %v", c, err)
}
