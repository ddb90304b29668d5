package cli

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/binary"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"unicode/utf16"

	"authd/cluster"
	"authd/internal/agent"
	"authd/internal/apiserver/listen"
	"authd/internal/cli/importfile"
	"authd/internal/cmdenv"
	"authd/internal/i18n"
	"authd/internal/mail/dkimdiag"
	"authd/internal/node"
	"authd/keys"
	"authd/keys/keystest"
)

// fileForms maps the name of a way to save a file to a function that saves text so.
type fileForms map[string]func(text string) string

func encodeUTF16(order binary.AppendByteOrder, text string) string {
	var b []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		b = order.AppendUint16(b, unit)
	}
	return string(b)
}

func replacing(old, new string) func(string) string { return strings.NewReplacer(old, new).Replace }

func prepending(line string) func(string) string {
	return func(text string) string { return line + text }
}

// aroundLines returns a form that adds white space to each line.
func aroundLines(before, after string) func(string) string {
	return func(text string) string {
		return regexp.MustCompile(`(?m)^.+$`).ReplaceAllString(text, before+"${0}"+after)
	}
}

// TestSavedFiles gives every reader every form of its file, and expects the clean file's result.
func TestSavedFiles(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("authd init needs Linux")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	save := func(name, text string) string {
		path := filepath.Join(t.TempDir(), name)
		check(os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	load := func(path ...string) string {
		text, err := os.ReadFile(filepath.Join(path...))
		check(err)
		return string(text)
	}
	env := &cmdenv.Env{Ctx: t.Context(), Stdout: io.Discard, Stderr: io.Discard}
	initNode := func(recoveryFile string) (dir string, err error) {
		dir = t.TempDir()
		in := node.Installer{
			Config:    filepath.Join(dir, "authd.toml"),
			DataDir:   filepath.Join(dir, "data"),
			DNSListen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:53")},
			APIPort:   8301,
		}
		check(in.Open())
		return dir, in.Init(env, node.InitFlags{Address: "127.0.0.1", RecoveryFile: recoveryFile})
	}
	recoveryFile := filepath.Join(t.TempDir(), "recovery.key")
	nodeDir, err := initNode(recoveryFile)
	check(err)
	kekMAC := func(path string) (any, error) {
		keks, err := keys.OpenKEKFile(path)
		if err != nil {
			return nil, err
		}
		return keks.MAC(1, nil)
	}

	// Clients show what they have read by the token that reaches this server.
	var authorization, stopClient atomic.Value
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		authorization.Store(r.Header.Get("Authorization"))
		if stop, ok := stopClient.Load().(context.CancelFunc); ok {
			stop()
		}
		w.WriteHeader(http.StatusForbidden)
	}))
	defer server.Close()
	received := func(err error) (any, error) {
		if got, _ := authorization.Swap("").(string); got != "" {
			return got, nil
		}
		return nil, errors.Join(errors.New("no request arrived"), err)
	}
	const token = "authd_secret\n"
	cert := string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	der, err := x509.MarshalPKCS8PrivateKey(server.TLS.Certificates[0].PrivateKey)
	check(err)
	tlsKey := string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
	tokenFile, certFile, tlsKeyFile := save("token", token), save("ca.pem", cert), save("key.pem", tlsKey)
	callAPI := func(tokenFile, caFile string) (any, error) {
		s, err := newSession(env, &clientFlags{Addr: server.URL, TokenFile: tokenFile, CAFile: caFile})
		if err == nil {
			_, err = s.api.ListZones(t.Context())
		}
		return received(err)
	}
	agentConfig := func(tokenFile, caFile string) string {
		return fmt.Sprintf("nodes = [%q]\ntoken_file = %q\nca_file = %q\nlisten = [\"unix:%s/agent.sock\"]\n",
			server.URL, tokenFile, caFile, nodeDir)
	}
	checkAgent := func(path string) (any, error) {
		options := agent.Options{ConfigPath: path, Logger: slog.New(slog.DiscardHandler)}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		stopClient.Store(cancel) // or Check would go on to wait for a running agent
		_, _, err := agent.Check(ctx, options, io.Discard)
		return received(err)
	}
	askAgent := func(clientTokenFile string) (any, error) {
		dir := t.TempDir()
		config := fmt.Sprintf("nodes = [\"unix:%s/none\"]\nlisten = [\"unix:%[1]s/keys\"]\nclient_token_file = %q\n",
			dir, clientTokenFile)
		log, logWriter := io.Pipe()
		logger := slog.New(slog.NewTextHandler(logWriter, nil))
		options := agent.Options{ConfigPath: save("agent.toml", config), Logger: logger}
		ctx, cancel := context.WithCancel(t.Context())
		go func() { logWriter.CloseWithError(agent.Run(ctx, options)) }()
		defer io.Copy(io.Discard, log) // waits for the agent's end
		defer cancel()
		lines := bufio.NewScanner(log)
		for !strings.Contains(lines.Text(), "serving keys") {
			if !lines.Scan() {
				return nil, errors.Join(errors.New("the agent has stopped"), lines.Err())
			}
		}
		go io.Copy(io.Discard, log)
		transport := &http.Transport{DisableKeepAlives: true}
		transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("unix", filepath.Join(dir, "keys"))
		}
		for secret, isRight := range map[string]bool{strings.TrimSpace(token): true, "wrong": false} {
			req, err := http.NewRequest(http.MethodHead, "http://localhost/", nil)
			check(err)
			req.Header.Set("X-Vault-Token", secret)
			resp, err := transport.RoundTrip(req)
			check(err)
			resp.Body.Close()
			if (resp.StatusCode != http.StatusForbidden) != isRight {
				return nil, fmt.Errorf("the token %q gets %s", secret, resp.Status)
			}
		}
		return nil, nil
	}
	keyPair := func(certFile, keyFile string) (any, error) {
		pair, err := listen.LoadKeyPair(certFile, keyFile)
		return pair.Certificate, err
	}
	dkimKey := string(keystest.Pair(0).PKCS8())
	readDKIMKey := func(path string) (any, error) {
		text, err := readKeyFile(path)
		if err != nil {
			return nil, err
		}
		pair, err := keys.ParsePrivate(text)
		if err != nil {
			return nil, err
		}
		return pair.Payload(), nil
	}

	crlf := replacing("\n", "\r\n")
	everyFile := fileForms{
		"CRLF":            crlf,
		"no final break":  func(text string) string { return strings.TrimSuffix(text, "\n") },
		"byte order mark": prepending("\ufeff"),
		"UTF-16LE":        func(text string) string { return encodeUTF16(binary.LittleEndian, crlf(text)) },
		"UTF-16BE":        func(text string) string { return encodeUTF16(binary.BigEndian, text) },
	}
	spaced := fileForms{
		"indented":        aroundLines("  ", ""),
		"trailing spaces": aroundLines("", " "),
		"from a web page": aroundLines("\u00a0\t", "\u00a0"),
	}
	latin1Comment := fileForms{"Latin-1 comment": prepending("# Schl\xfcssel\n")}
	keyFile := maps.Clone(spaced)
	maps.Copy(keyFile, latin1Comment)
	windows1252 := replacing("ü", "\xfc")

	for _, tt := range []struct {
		name, clean string
		read        func(path string) (any, error)
		forms       fileForms           // besides everyFile
		spoil       func(string) string // if set, it puts invalid UTF-8 into a value
	}{
		{"recovery file", load(recoveryFile), func(path string) (any, error) {
			dir, err := initNode(path)
			if err != nil {
				return nil, err
			}
			return []string{load(dir, "kek"), load(dir, "authority.pem"), load(dir, "backup.env")}, nil
		}, keyFile, nil},
		{"--identity", load(recoveryFile), func(path string) (any, error) {
			return node.AgeIdentityFlag{Identity: path}.FindBackup(recoveryFile)
		}, keyFile, nil},
		{"KEK", load(nodeDir, "kek"), kekMAC, keyFile, replacing(" ", "\xa0")},
		{"KEK that gets a version", load(nodeDir, "kek"), func(path string) (any, error) {
			if _, err := keys.AddKEKVersion(path); err != nil {
				return nil, err
			}
			return kekMAC(path)
		}, keyFile, nil},
		{"encrypted CA", load(nodeDir, "authority.pem"), func(path string) (any, error) {
			return cluster.ReadCA(path)
		}, keyFile, nil},
		{"--token-file", token, func(path string) (any, error) {
			return callAPI(path, certFile)
		}, spaced, replacing("\n", "\xa0\n")},
		{"--ca-file", cert, func(path string) (any, error) { return callAPI(tokenFile, path) }, keyFile, nil},
		{"agent.toml", agentConfig(tokenFile, certFile), checkAgent, latin1Comment, replacing("ca.pem", "\xfc")},
		{"agent's token", token, func(path string) (any, error) {
			return checkAgent(save("agent.toml", agentConfig(path, certFile)))
		}, spaced, replacing("\n", "\xa0\n")},
		{"agent's CA", cert, func(path string) (any, error) {
			return checkAgent(save("agent.toml", agentConfig(tokenFile, path)))
		}, keyFile, nil},
		{"agent's client token", token, askAgent, spaced, replacing("\n", "\xa0\n")},
		{"OIDC secret", token, func(path string) (any, error) {
			c, err := node.LoadConfig(filepath.Join(nodeDir, "authd.toml"))
			check(err)
			c.Web.OIDC.ClientSecretFile = path
			return c.Web.OIDC.ReadClientSecret()
		}, spaced, replacing("\n", "\xa0\n")},
		{"TLS certificate", cert, func(path string) (any, error) { return keyPair(path, tlsKeyFile) }, keyFile, nil},
		{"TLS key", tlsKey, func(path string) (any, error) { return keyPair(certFile, path) }, keyFile, nil},
		{"DKIM key", dkimKey, readDKIMKey, keyFile, nil},
		{"DKIM key in base64", regexp.MustCompile(`-----.*\n`).ReplaceAllString(dkimKey, ""), readDKIMKey, spaced, nil},
		{"authd.toml", load(nodeDir, "authd.toml"), func(path string) (any, error) {
			inPlace := filepath.Join(nodeDir, "copy.toml") // paths are relative to the file
			check(os.Rename(path, inPlace))
			return node.LoadConfig(inPlace)
		}, latin1Comment, replacing("authority.pem", "\xfc")},
		{"translation", `{"done": "Glückwunsch!"}` + "\n", func(path string) (any, error) {
			catalog, err := i18n.Load(filepath.Dir(path))
			return catalog.Find("de").Text("done"), err
		}, nil, windows1252},
		{"zone file", "a 60 A 192.0.2.1\nb 60 TXT \"grün\"\n", func(path string) (any, error) {
			file, err := importfile.ReadZone(strings.NewReader(load(path)), "\x03old\x04test\x00")
			for _, bad := range file.BadLines {
				err = errors.Join(err, errors.New(bad.Reason))
			}
			return file, err
		}, fileForms{"Latin-1 comment": replacing("\n", " ; gr\xfcn\n")}, windows1252},
		{"list", "tenant,domain,#note\na,bücher.example,x\nb,b.example,\n", func(path string) (any, error) {
			list, err := importfile.Read(strings.NewReader(load(path)), nil)
			for _, bad := range list.BadLines {
				err = errors.Join(err, errors.New(bad.Reason))
			}
			for i := range list.Items {
				list.Items[i].Line = 0
			}
			return list.Items, err
		}, fileForms{
			"CR":                   replacing("\n", "\r"),
			"empty first row":      prepending(",,\n"),
			"quoted empty row":     prepending(`"";"";""` + "\n"),
			"line break in a cell": replacing(",x\n", ",\"x\ny\"\n"),
			"Latin-1 note":         replacing(",x\n", ",\xfc\n"),
		}, windows1252},
		{"message", "Authentication-Results: r.test;\n dkim=pass header.d=a.example\nFrom: a@a.example\nSubject: ü\n",
			func(path string) (any, error) {
				m, err := dkimdiag.ReadMessage(strings.NewReader(load(path)))
				if err != nil {
					return nil, err
				}
				return []any{m.From, m.Receiver}, nil
			}, fileForms{
				"Latin-1":  windows1252,
				"sign-off": func(text string) string { return text + "Thanks,\nAnn\nhttps://a.example\n" },
			}, nil},
		{"logo", `<svg viewBox="0 0 1 1"/>`, func(path string) (any, error) { return readLogo(path) }, nil, nil},
	} {
		const name = "de.json" // only a translation's name matters
		want, err := tt.read(save(name, tt.clean))
		if err != nil {
			t.Errorf("%s, clean: %v", tt.name, err)
			continue
		}
		for _, forms := range []fileForms{everyFile, tt.forms} {
			for form, convert := range forms {
				if got, err := tt.read(save(name, convert(tt.clean))); err != nil || !reflect.DeepEqual(got, want) {
					t.Errorf("%s, %s: got %v, %v, want %v", tt.name, form, got, err, want)
				}
			}
		}
		if tt.spoil != nil {
			if _, err := tt.read(save(name, tt.spoil(tt.clean))); !strings.Contains(fmt.Sprint(err), "not UTF-8") {
				t.Errorf("%s with Windows-1252 in a value: error = %v, want one that names the encoding", tt.name, err)
			}
		}
	}
}
