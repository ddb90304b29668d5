package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"authd/zone/zonetest"
)

func TestMisconfiguredOpenDKIMTablesReported(t *testing.T) {
	dir := t.TempDir()
	o := outputConfig{Format: "opendkim", Dir: dir}
	valid := "# comment\nUserID opendkim\nKeyTable  file:/old/KeyTable\nKeyTable\tfile:" + dir +
		"/KeyTable # the last one counts\nSigningTable refile:" + dir + "/SigningTable\n"
	for name, tt := range map[string]struct {
		text string
		want []string // substrings of the expected errors
	}{
		"good":          {valid, nil},
		"without file:": {strings.Replace(valid, "file:"+dir+"/KeyTable", dir+"/KeyTable", 1), nil},
		"included":      {"Include /etc/opendkim/authd.conf\n", nil},
		"one signature": {valid + "MultipleSignatures no\n", nil},
		"cosigning":     {valid + "MultipleSignatures Yes\n", []string{"sets MultipleSignatures"}},
		"included, and cosigning": {"Include /etc/opendkim/authd.conf\nMultipleSignatures yes\n",
			[]string{"sets MultipleSignatures"}},
		"nothing": {"UserID opendkim\n", []string{`"" as KeyTable: change it to KeyTable file:` + dir,
			`"" as SigningTable: change it to SigningTable file:` + dir + "/SigningTable.plain"}},
		"another directory": {strings.ReplaceAll(valid, dir, "/etc/opendkim"),
			[]string{`"file:/etc/opendkim/KeyTable" as KeyTable`, `"refile:/etc/opendkim/SigningTable" as`}},
		"no patterns": {strings.Replace(valid, "refile:", "file:", 1),
			[]string{`as SigningTable: change it to SigningTable file:`}},
		"plain": {valid + "SigningTable file:" + dir + "/SigningTable.plain\n", nil},
		"plain as patterns": {valid + "SigningTable refile:" + dir + "/SigningTable.plain\n",
			[]string{`as SigningTable: change it to SigningTable file:`}},
	} {
		path := filepath.Join(t.TempDir(), "opendkim.conf")
		if err := os.WriteFile(path, []byte(tt.text), 0o600); err != nil {
			t.Fatal(err)
		}
		config, err := readOpenDKIMConfig(path)
		if err != nil {
			t.Fatal(err)
		}
		got := o.checkOpenDKIMConfig(config)
		if len(got) != len(tt.want) {
			t.Errorf("%s: checkOpenDKIMConfig() = %v, want %d errors", name, got, len(tt.want))
			continue
		}
		for i, err := range got {
			if !strings.Contains(err.Error(), tt.want[i]) {
				t.Errorf("%s: error = %v, want it to contain %q", name, err, tt.want[i])
			}
		}
	}
}

// Each case changes the owner or mode of one file or directory.
func TestUnusableFilePermissionsReported(t *testing.T) {
	if os.Getuid() != 0 {
		zonetest.FailUnlessShort(t, "changing file owners requires root: run as root")
		return
	}
	const mailID, otherID = 12345, 12346
	for name, tt := range map[string]struct {
		target                  string // the file or directory to change
		uid, gid                int
		mode                    os.FileMode
		wantLenient, wantStrict string // expected errors without and with requiresSafeKeys
	}{
		"unchanged":              {"files", mailID, mailID, 0o700, "", ""},
		"owned by root":          {"", 0, 0, 0o755, "", ""},
		"world-writable":         {"", 0, 0, 0o777, "", "it is world-writable"},
		"owned by another user":  {"", otherID, 0, 0o755, "", "user 12346 can write to it"},
		"inaccessible directory": {"files", 0, 0, 0o700, "cannot enter it", "cannot enter it"},
		"key owned by the agent": {"files/keys/s1.pem",
			otherID, otherID, 0o600, "cannot read it", "cannot read it"},
		"group-readable key of another user": {"files/keys/s1.pem",
			otherID, mailID, 0o640, "", "user 12346 can write to it"},
		"world-accessible key":         {"files/keys/s1.pem", mailID, mailID, 0o646, "", "it is world-writable"},
		"key owned by the mail server": {"files/keys/s1.pem", mailID, mailID, 0o640, "", ""},
	} {
		top := filepath.Join(t.TempDir(), "top")
		key := filepath.Join(top, "files", "keys", "s1.pem")
		if err := os.MkdirAll(filepath.Dir(key), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(key, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chown(key, mailID, mailID); err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(top, tt.target)
		if err := os.Chown(path, tt.uid, tt.gid); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, tt.mode); err != nil {
			t.Fatal(err)
		}
		for _, strict := range []bool{false, true} {
			want := tt.wantLenient
			if strict {
				want = tt.wantStrict
			}
			err := (mailServerUser{
				name:             "mail",
				uid:              mailID,
				groups:           []int{mailID},
				requiresSafeKeys: strict,
			}).checkPathAndTreeReadable(top, filepath.Join(top, "files"))
			if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("%s, requiresSafeKeys %t: checkPathAndTreeReadable() = %v, want %q", name, strict, err, want)
			}
			if err != nil && !strings.HasPrefix(err.Error(), path+": ") {
				t.Errorf("%s: error = %v, want it to begin with %s", name, err, path)
			}
		}
	}
}
