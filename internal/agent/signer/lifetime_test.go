package signer

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/emersion/go-msgauth/dkim"

	"authd/internal/tomlfile"
	"authd/keys"
	"authd/keys/keystest"
	"authd/test/testnet"
)

// signWithSetting signs a message with the lifetime that an agent has if setting is in its [milter]
// section. The message gets two signatures of the customer, and one of the platform. If isRemote is
// true, the private keys stay on the nodes.
func signWithSetting(t *testing.T, setting string, isRemote bool) (env *milterEnv, message string) {
	t.Helper()
	var c Settings
	if err := tomlfile.Parse("agent.toml", []byte(setting), &c); err != nil {
		t.Fatal(err)
	}
	env = newMilterEnv(t)
	env.connect(t, c, env.cluster.ClientConfig())
	env.serve(t, nil)
	pairs := []*keys.Pair{keystest.Pair(0), keystest.Pair(1), keystest.Pair(2)}
	env.addCustomer(t, "all.example", pairs...)
	if isRemote {
		env.cluster.RemoteKeys = map[string]*keys.Pair{}
		for i, pair := range pairs {
			k := &env.cluster.SigningDocsByDomain["all.example"].Selectors[i]
			_, k.PublicKey, _ = strings.Cut(pair.Payload(), "p=")
			k.PrivateKey = ""
			env.cluster.RemoteKeys[k.Fingerprint] = pair
		}
	}
	message, reply := env.passThroughMilter(t, localClient, typicalHeader("all.example"), "Thank you.\r\n")
	if reply != "" {
		t.Fatalf("reply = %q, want a signed message", reply)
	}
	return env, message
}

func TestSignatureLifetimeAppliesToEverySignature(t *testing.T) {
	for name, tt := range map[string]struct {
		setting  string
		isRemote bool
		want     time.Duration
	}{
		"default":  {"", false, 0},
		"empty":    {`signature_lifetime = ""`, false, 0},
		"shortest": {`signature_lifetime = "1h"`, false, time.Hour},
		"longest":  {`signature_lifetime = "2562047h"`, false, 2562047 * time.Hour},
		"remote":   {`signature_lifetime = "7d"`, true, 7 * 24 * time.Hour},
	} {
		earliest := time.Now().Add(tt.want).Truncate(time.Second)
		env, message := signWithSetting(t, tt.setting, tt.isRemote)
		latest := time.Now().Add(tt.want)
		lookup := func(name string) ([]string, error) { return env.txtRecordsByName[name], nil }
		results, err := dkim.VerifyWithOptions(strings.NewReader(message), &dkim.VerifyOptions{LookupTXT: lookup})
		if err != nil || len(results) != 3 {
			t.Fatalf("%s: got %d signatures, %v; want 3", name, len(results), err)
		}
		for i, r := range results {
			switch {
			case r.Err != nil:
				t.Errorf("%s: signature %d: %v", name, i, r.Err)
			case tt.want == 0 && !r.Expiration.IsZero():
				t.Errorf("%s: signature %d expires at %s, want no x= tag", name, i, r.Expiration)
			case tt.want != 0 && (r.Expiration.Before(earliest) || r.Expiration.After(latest)):
				t.Errorf("%s: signature %d expires at %s, want %s to %s", name, i, r.Expiration, earliest, latest)
			}
		}
	}
}

// mailDKIMScript prints the result of each signature of the message on its standard input. Its
// arguments are the Unix time, and then the name and text of each TXT record.
const mailDKIMScript = `
BEGIN { ($now, %records) = @ARGV; *CORE::GLOBAL::time = sub () { $now } }
use Mail::DKIM::Verifier;
*Mail::DKIM::DNS::query = sub { Net::DNS::RR->new(name => $_[0], type => "TXT", txtdata => $records{$_[0]}) };
my $verifier = Mail::DKIM::Verifier->new;
$verifier->load(\*STDIN);
print $_->result_detail, "\n" for $verifier->signatures;
`

// The verifier is Mail::DKIM, because dkimpy accepts a signature for ten hours after it expires.
func TestReceiverRejectsExpiredSignatures(t *testing.T) {
	perl := testnet.RequirePrograms(t, "perl", "/usr/share/perl5/Mail/DKIM.pm")[0]
	start := time.Now()
	env, message := signWithSetting(t, `signature_lifetime = "1h"`, false)
	for want, now := range map[string]time.Time{
		"pass\n":                           start.Add(time.Hour - time.Second),
		"invalid (signature is expired)\n": time.Now().Add(time.Hour + time.Second),
	} {
		cmd := exec.Command(perl, "-e", mailDKIMScript, fmt.Sprint(now.Unix()))
		for name, texts := range env.txtRecordsByName {
			cmd.Args = append(cmd.Args, name, texts[0])
		}
		cmd.Stdin = strings.NewReader(message)
		cmd.Stderr = t.Output()
		if out, err := cmd.Output(); err != nil || string(out) != strings.Repeat(want, 3) {
			t.Errorf("Mail::DKIM after %s = %q, %v; want %q three times", now.Sub(start), out, err, want)
		}
	}
}
