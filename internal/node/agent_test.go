package node

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestIsAgentSetUp(t *testing.T) {
	example, err := os.ReadFile("../../deploy/package/agent.toml")
	if err != nil {
		t.Fatal(err)
	}
	type files map[string]string
	for _, tt := range []struct {
		name  string
		files files
		want  bool
	}{
		{"new package", files{"agent.toml": string(example)}, false},
		{"stray files", files{"agent.toml": string(example), "agent.toml~": "", "README": ""}, false},
		{"interrupted after the rename", files{"agent.toml.orig": string(example)}, false},
		{"interrupted before the token", files{"agent.toml": agentConfigTemplate, "ca.pem": "", ".token-1": ""}, false},
		{"finished", files{"agent.toml": agentConfigTemplate, "ca.pem": "", "token": "secret"}, true},
		{"token elsewhere", files{"agent.toml": `token_file = "/run/secrets/signer"`}, true},
		{"admin socket", files{"agent.toml": `nodes = ["unix:/srv/authd/api.sock"]`}, true},
		{"syntax error", files{"agent.toml": `nodes = [`}, true},
	} {
		dir := t.TempDir()
		for name, text := range tt.files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if got := isAgentSetUp(dir); got != tt.want {
			t.Errorf("isAgentSetUp(%s) = %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestRepeatedAgentSetupKeepsOriginal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "agent.toml")
	for _, text := range []string{"edited", "first", "first", "second"} {
		if err := replaceKeepingOriginal(path, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{path: "second", path + ".orig": "edited", path + ".orig2": "first"} {
		if got, err := os.ReadFile(name); string(got) != want {
			t.Errorf("ReadFile(%s) = %q, %v; want %q", name, got, err, want)
		}
	}
}

func TestMilterGetsFirstFreePort(t *testing.T) {
	anyPort := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}
	otherProgram, err := net.ListenTCP("tcp", anyPort)
	if err != nil {
		t.Fatal(err)
	}
	defer otherProgram.Close()
	for _, tt := range []struct {
		taken []int
		want  string // "" for an error
	}{
		{nil, "127.0.0.1:8891"},
		{[]int{8891}, "127.0.0.1:8892"},
		{[]int{8891, 8892, 8893, 8894, 8895, 8896, 8897, 8898}, "127.0.0.1:8899"},
		{[]int{8891, 8892, 8893, 8894, 8895, 8896, 8897, 8898, 8899}, ""},
	} {
		// This machine may use the real ports, so ports that the kernel chooses stand in for them.
		var opened []*net.TCPListener
		got, err := freeMilterAddress(func(network string, addr *net.TCPAddr) (*net.TCPListener, error) {
			if slices.Contains(tt.taken, addr.Port) {
				return net.ListenTCP(network, otherProgram.Addr().(*net.TCPAddr))
			}
			l, err := net.ListenTCP(network, anyPort)
			opened = append(opened, l)
			return l, err
		})
		if (err != nil) != (tt.want == "") || err == nil && got.String() != tt.want {
			t.Errorf("with %v taken, freeMilterAddress() = %v, %v, want %q", tt.taken, got, err, tt.want)
		}
		for _, l := range opened {
			if !errors.Is(l.Close(), net.ErrClosed) {
				t.Errorf("with %v taken, freeMilterAddress() kept the port, want it free for the agent", tt.taken)
			}
		}
	}
}
