package agent

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"authd/internal/agent/signer"
	"authd/internal/tomlfile"
)

func TestConfigErrorsNameKeyAndRemedy(t *testing.T) {
	const valid = "nodes = [\"https://192.0.2.11:8301\"]\ntoken_file = \"token\"\n"
	const lifetime = valid + "[milter]\nlisten = [\"127.0.0.1:1\"]\nsignature_lifetime = "
	for name, tt := range map[string]struct{ text, want string }{
		"short lifetime":      {lifetime + `"59m59s"`, "milter: signature_lifetime: 59m59s is less than 1h"},
		"negative lifetime":   {lifetime + `"-24h"`, `use a value such as "7d"`},
		"lifetime in seconds": {lifetime + "604800", `use a value such as "7d"`},
		"huge lifetime":       {lifetime + `"999999d"`, "is not a number of days up to 36500, such as 7d"},
		"lifetime without milter": {valid + "listen = [\"127.0.0.1:1\"]\n[milter]\nsignature_lifetime = \"7d\"\n",
			"milter: signature_lifetime: has no effect"},
		"public milter": {valid + "[milter]\nlisten = [\"0.0.0.0:8891\"]\n",
			"milter: listen: 0.0.0.0:8891 can be reached from other machines, and the milter signs mail for any client that reaches it: use a loopback address such as 127.0.0.1:8891"},
		"milter without listen": {valid + "[milter]\ntrusted_networks = [\"192.0.2.0/24\"]\n",
			"milter: listen: missing: set an address for the mail server, such as 127.0.0.1:8891"},
		"invalid network": {valid + "[milter]\nlisten = [\"127.0.0.1:1\"]\ntrusted_networks = [\"app\"]\n",
			`milter: trusted_networks: "app" is neither an address, such as 192.0.2.30, nor a network`},
		"all networks": {valid + "[milter]\nlisten = [\"127.0.0.1:1\"]\ntrusted_networks = [\"0.0.0.0/0\"]\n",
			"list only the addresses of your applications"},
		"no nodes":        {"", "nodes: missing"},
		"unknown key":     {valid + "hodl = \"1h\"\n", `FILE:3:1: unknown key "hodl"`},
		"plain HTTP":      {"nodes = [\"http://192.0.2.11:8301\"]\n", "use https://"},
		"public listener": {valid + "listen = [\"0.0.0.0:8200\"]\n", "use a loopback address"},
		"invalid address": {valid + "listen = [\"8200\"]\n", `"8200" is not an address such as 127.0.0.1:8200`},
		"relative socket": {valid + "listen = [\"unix:keys.sock\"]\n", "must be an absolute path"},
		"negative hold": {valid + "listen = [\"127.0.0.1:1\"]\ncache_ttl = \"-1h\"\n",
			"cache_ttl: -1h0m0s must not be negative"},
		"invalid duration": {valid + "cache_ttl = \"long\"\n", "FILE:3:"},
		"nothing to do":    {valid, "listen: missing"},
		"no cache key": {valid + "listen = [\"127.0.0.1:1\"]\ncache_dir = \"/var/lib/x\"\n",
			"cache_key_file: missing"},
		"key in the cache": {valid + "listen = [\"127.0.0.1:1\"]\ncache_dir = \"/var/lib/x\"\ncache_key_file = \"/var/lib/x/key\"\n", "has its key too"},
	} {
		file := filepath.Join(t.TempDir(), "agent.toml")
		if err := os.WriteFile(file, []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := loadConfig(file)
		if err == nil || !strings.Contains(strings.ReplaceAll(err.Error(), file, "FILE"), tt.want) {
			t.Errorf("%s: loadConfig() = %v, want an error containing %q", name, err, tt.want)
		}
	}
}

func TestUnsafeTokenFileRejected(t *testing.T) {
	file := filepath.Join(t.TempDir(), "token")
	c := config{Nodes: []string{"https://192.0.2.11:8301"}, NodeTokenFile: file}
	for _, step := range []struct {
		text string
		mode os.FileMode
		want string
	}{
		{"authd_x\n", 0o644, "chmod o= " + file},
		{"hello there", 0o600, "must contain one token"},
		{"authd_x\n", 0o640, ""},
	} {
		if err := os.WriteFile(file, []byte(step.text), step.mode); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(file, step.mode); err != nil {
			t.Fatal(err)
		}
		_, err := c.nodeClientConfig()
		if (err == nil) != (step.want == "") || err != nil && !strings.Contains(err.Error(), step.want) {
			t.Errorf("token %q with mode %o: nodeClientConfig() = %v, want error text %q",
				step.text, step.mode, err, step.want)
		}
	}
	c.NodeTokenFile = ""
	if _, err := c.nodeClientConfig(); err == nil || !strings.Contains(err.Error(), "token_file: missing") {
		t.Errorf("nodeClientConfig() without a token = %v, want token_file: missing", err)
	}
}

// deploy/agent.toml is the documentation of the configuration file, so it must be complete.
func TestExampleConfigHasEveryKey(t *testing.T) {
	const example = "../../deploy/agent.toml"
	text, err := os.ReadFile(example)
	if err != nil {
		t.Fatal(err)
	}
	var c config
	if err := tomlfile.Parse(example, text, &c); err != nil {
		t.Fatal(err)
	}
	if err := c.validate(); err != nil {
		t.Fatal(err)
	}
	for _, typ := range []reflect.Type{reflect.TypeFor[config](), reflect.TypeFor[signer.Settings]()} {
		for i := range typ.NumField() {
			key := typ.Field(i).Tag.Get("toml")
			isListed := strings.Contains(string(text), "\n"+key+" = ") || strings.Contains(string(text), "\n["+key+"]\n")
			if typ.Field(i).IsExported() && !isListed {
				t.Errorf("%s has no key %s", example, key)
			}
		}
	}
}
