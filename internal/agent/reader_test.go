package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/zone/zonetest"
)

func TestTablesAtAnotherPathAreNamed(t *testing.T) {
	dir := t.TempDir()
	o := output{Format: "opendkim", Dir: dir}
	good := "# comment\nUserID opendkim\nKeyTable  file:/old/KeyTable\nKeyTable\tfile:" + dir + "/KeyTable # the last one counts\nSigningTable refile:" + dir + "/SigningTable\n"
	for name, c := range map[string]struct {
		text string
		want []string // beginnings of what is wrong
	}{
		"good":              {good, nil},
		"without file:":     {strings.Replace(good, "file:"+dir+"/KeyTable", dir+"/KeyTable", 1), nil},
		"included":          {"Include /etc/opendkim/authd.conf\n", nil},
		"nothing":           {"UserID opendkim\n", []string{`"" as KeyTable: write KeyTable file:` + dir, `"" as SigningTable: write SigningTable refile:` + dir}},
		"another directory": {strings.ReplaceAll(good, dir, "/etc/opendkim"), []string{`"file:/etc/opendkim/KeyTable" as KeyTable`, `"refile:/etc/opendkim/SigningTable" as`}},
		"no patterns":       {strings.Replace(good, "refile:", "file:", 1), []string{`as SigningTable: write SigningTable refile:`}},
	} {
		path := filepath.Join(t.TempDir(), "opendkim.conf")
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		config, err := readOpenDKIMConfig(path)
		if err != nil {
			t.Fatal(err)
		}
		got := o.named(config)
		if len(got) != len(c.want) {
			t.Errorf("%s: %v, want %d troubles", name, got, len(c.want))
			continue
		}
		for i, err := range got {
			if !strings.Contains(err.Error(), c.want[i]) {
				t.Errorf("%s: %v, want %q", name, err, c.want[i])
			}
		}
	}
}

// Each row changes one thing that OpenDKIM or the system would refuse.
func TestFilesThatTheMailServerRefusesAreNamed(t *testing.T) {
	if os.Getuid() != 0 {
		zonetest.FailUnlessShort(t, "only root can give files to others: run as root")
		return
	}
	const mail, stranger = 12345, 12346
	for name, c := range map[string]struct {
		change       string // of this file or directory
		uid, gid     int
		mode         os.FileMode
		others, safe string // what a careless and a careful mail server says
	}{
		"nothing":               {"files", mail, mail, 0o700, "", ""},
		"root's":                {"", 0, 0, 0o755, "", ""},
		"everybody writes":      {"", 0, 0, 0o777, "", "everybody on this machine can write to it"},
		"a stranger's":          {"", stranger, 0, 0o755, "", "the user 12346 can write to it"},
		"a closed directory":    {"files", 0, 0, 0o700, "cannot enter it", "cannot enter it"},
		"a key of the agent":    {"files/keys/s1.pem", stranger, stranger, 0o600, "cannot read it", "cannot read it"},
		"a key for a group":     {"files/keys/s1.pem", stranger, mail, 0o640, "", "the user 12346 can write to it"},
		"a key that all read":   {"files/keys/s1.pem", mail, mail, 0o646, "", "everybody on this machine can write to it"},
		"a key of its own user": {"files/keys/s1.pem", mail, mail, 0o640, "", ""},
	} {
		top := filepath.Join(t.TempDir(), "top")
		key := filepath.Join(top, "files", "keys", "s1.pem")
		if err := os.MkdirAll(filepath.Dir(key), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(key, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chown(key, mail, mail); err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(top, c.change)
		if err := os.Chown(path, c.uid, c.gid); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, c.mode); err != nil {
			t.Fatal(err)
		}
		for _, careful := range []bool{false, true} {
			want := c.others
			if careful {
				want = c.safe
			}
			err := (reader{name: "mail", uid: mail, groups: []int{mail}, careful: careful}).readsBelow(top, filepath.Join(top, "files"))
			if (err == nil) != (want == "") || err != nil && (!strings.Contains(err.Error(), want) || !strings.HasPrefix(err.Error(), path+": ")) {
				t.Errorf("%s, careful %t: %v, want %q", name, careful, err, want)
			}
		}
	}
}
