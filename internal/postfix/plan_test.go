package postfix_test

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"authd/internal/postfix"
	"authd/internal/postfix/postfixtest"
)

const (
	agent   = "inet:127.0.0.1:8891"
	scanner = "inet:127.0.0.1:7357"
)

// files is a model of main.cf and master.cf. It has what they say, under postconf's names.
type files map[string]string

// debian returns those lines of Debian's two files that matter to a plan.
func debian() files {
	return files{
		"inet_interfaces":          "all",
		"mynetworks":               "127.0.0.0/8",
		"smtpd_relay_restrictions": "permit_mynetworks permit_sasl_authenticated defer_unauth_destination",
		"smtpd_tls_security_level": "may",
		"smtp/inet/chroot":         "y",
		"smtp/inet/command":        "smtpd",
		"maildrop/unix/command":    "pipe flags=DRXhu user=vmail argv=/usr/bin/maildrop -d ${recipient}",
	}
}

// with returns a copy of f with more settings, each of which is written as NAME=VALUE.
func (f files) with(settings ...string) files {
	f = maps.Clone(f)
	for _, s := range settings {
		name, value, _ := strings.Cut(s, "=")
		f[name] = value
	}
	return f
}

// apply returns a copy of f with the changes, as postconf would make them.
func (f files) apply(t *testing.T, changes []postfix.Change) files {
	t.Helper()
	f = maps.Clone(f)
	for _, c := range changes {
		switch c.Kind {
		case postfix.AddService:
			fields := strings.Fields(c.Value)
			f[c.Name+"/chroot"] = fields[4]
			f[c.Name+"/command"] = fields[7]
		case postfix.SetOption:
			if service := c.Name[:strings.LastIndex(c.Name, "/")]; f[service+"/command"] == "" {
				t.Errorf("%s is set before its service exists", c.Name)
			}
			f[c.Name] = c.Value
		case postfix.SetParameter:
			f[c.Name] = c.Value
		}
	}
	return f
}

var defaults = files{
	"authorized_submit_users": "static:anyone",
	"config_directory":        "/etc/postfix",
	"milter_default_action":   "tempfail",
	"queue_directory":         "/var/spool/postfix",
}

// get returns the expanded value of a parameter for a service, or for main.cf if service is "".
func (f files) get(service, parameter string) string {
	text, ok := f[service+"/"+parameter]
	if !ok {
		text, ok = f[parameter]
	}
	if !ok {
		text = defaults[parameter]
	}
	return os.Expand(text, func(name string) string { return f.get(service, name) })
}

// settings returns what postconf would print.
func (f files) settings() postfix.Settings {
	s := postfix.Settings{Written: map[string]string{}, Expanded: maps.Clone(defaults)}
	for name, value := range f {
		i := strings.LastIndex(name, "/")
		service, parameter := name[:max(i, 0)], name[i+1:]
		if parameter == "command" || parameter == "chroot" {
			s.Expanded[name] = value
			continue
		}
		s.Written[name] = value
		s.Expanded[name] = f.get(service, parameter)
	}
	return s
}

// checksAllMail reports whether a service lets no message pass unless the agent has seen it.
func (f files) checksAllMail(service string) bool {
	_, entry, callsAgent := strings.Cut(f.get(service, "smtpd_milters"), agent)
	entry, _, _ = strings.Cut(entry, "}")
	_, ownAction, _ := strings.Cut(entry, "default_action=")
	return callsAgent && cmp.Or(ownAction, f.get(service, "milter_default_action")) == "tempfail" &&
		f.get(service, "smtpd_milter_maps") == "" && f.get(service, "smtpd_proxy_filter") == "" &&
		!strings.Contains(f.get(service, "receive_override_options"), "no_milters")
}

func options(flags postfix.Options) postfix.Options {
	flags.Signer = []postfix.Milter{agent}
	flags.IsAgent = true
	flags.Command = "authd agent connect"
	return flags
}

func TestPlanForRandomSettings(t *testing.T) {
	reference, err := os.ReadFile("../../docs/reference/postfix.md")
	if err != nil {
		t.Fatal(err)
	}
	const numSeeds = 1000
	numPlans := 0
	site := postfixtest.Site{Host: "192.0.2.11", Agent: agent, Scanner: scanner}
	for seed := range uint64(numSeeds) {
		r := rand.New(rand.NewPCG(seed, 0))
		before := debian().apply(t, site.Random(r))
		opts := options(postfix.Options{Logins: r.IntN(2) == 0, Close: r.IntN(2) == 0})
		if r.IntN(2) == 0 {
			opts.Bounces = "mailer-b"
		}
		if opts.Close {
			opts.Keep = []string{"192.0.2.40", "2001:db8::/64", "backup"}[:r.IntN(4)]
		}
		settings := before.settings()
		plan, err := postfix.NewPlan(settings, opts)
		if !reflect.DeepEqual(settings, before.settings()) {
			t.Errorf("NewPlan has modified its argument")
		}
		if err != nil {
			// These are the only generated settings that the plan cannot keep.
			if !strings.Contains(err.Error(), "smtpd_proxy_filter") && !strings.Contains(err.Error(), "smtpd_milters gives") {
				t.Fatalf("seed %d: NewPlan(%v, %+v) = %v, want a plan", seed, before, opts, err)
			}
			continue
		}
		numPlans++
		after := before.apply(t, plan.Changes)
		for _, again := range []postfix.Options{opts, options(postfix.Options{})} {
			if second, err := postfix.NewPlan(after.settings(), again); err != nil || len(second.Changes) > 0 {
				t.Errorf("the second plan with %+v = %+v, %v, want no changes", again, second, err)
			}
		}
		checkGoals(t, before, after, opts)
		checkOperatorsSettingsRemain(t, before, after)
		for _, port := range postfixtest.LoginPorts {
			s := port + "/inet"
			gainsAgent := after.checksAllMail(s) && !strings.Contains(before.get(s, "smtpd_milters"), agent)
			if gainsAgent && !strings.Contains(strings.Join(plan.Effects, "\n"), " "+s+" will refuse") {
				t.Errorf("the effects %q do not say that %s will refuse some logins", plan.Effects, s)
			}
		}
		for _, c := range plan.Changes {
			if !strings.Contains(string(reference), c.Reason) {
				t.Errorf("the reference lacks the reason %q. Extend examplePostfix in internal/refgen", c.Reason)
			}
		}
		if t.Failed() {
			t.Fatalf("seed %d, with %+v on %v:\n%s", seed, opts, before, plan.Script())
		}
	}
	if numPlans < numSeeds*2/3 {
		t.Errorf("only %d of %d settings got a plan, want most", numPlans, numSeeds)
	}
}

// checkGoals checks that a plan has achieved what opts asks for.
func checkGoals(t *testing.T, before, after files, opts postfix.Options) {
	t.Helper()
	if !after.checksAllMail("10587/inet") {
		t.Errorf("mail can avoid the agent on the signing port")
	}
	for _, port := range postfixtest.LoginPorts {
		s := port + "/inet"
		if before[s+"/command"] == "" {
			continue
		}
		want := opts.Logins || strings.Contains(before.get(s, "smtpd_milters"), agent)
		if got := after.checksAllMail(s); got != want {
			t.Errorf("%s checks all mail = %t, want %t", s, got, want)
		}
		if opts.Bounces != "" && !strings.Contains(after.get(s, "smtpd_relay_restrictions"), "authd-bounces") {
			t.Errorf("a login on %s can write to bounce addresses", s)
		}
	}
	if !opts.Close {
		return
	}
	if milters := after.get("", "smtpd_milters") + after.get("", "non_smtpd_milters"); strings.Contains(milters, agent) {
		t.Errorf("main.cf still names the agent")
	}
	port25 := "smtp/inet"
	if before["smtpd/pass/command"] != "" {
		port25 = "smtpd/pass"
	}
	if strings.Contains(after.get(port25, "mynetworks"), "127.") || after.get(port25, "smtpd_sasl_auth_enable") != "no" {
		t.Errorf("%s still relays", port25)
	}
	if users := after.get("", "authorized_submit_users"); strings.Contains(users, "static:") {
		t.Errorf("authorized_submit_users = %s, want a list of users", users)
	}
}

// checkOperatorsSettingsRemain checks that a plan has taken no milter, filter or table away.
func checkOperatorsSettingsRemain(t *testing.T, before, after files) {
	t.Helper()
	hasScanner := func(f files, service string) bool { return strings.Contains(f.get(service, "smtpd_milters"), scanner) }
	if hasScanner(before, "") != hasScanner(after, "10587/inet") {
		t.Errorf("the signing port has other milters than main.cf")
	}
	if strings.Contains(before.get("", "non_smtpd_milters"), scanner) != strings.Contains(after.get("", "non_smtpd_milters"), scanner) {
		t.Errorf("non_smtpd_milters has lost or gained the scanner")
	}
	for name := range before {
		s, isService := strings.CutSuffix(name, "/command")
		if !isService {
			continue
		}
		if hasScanner(before, s) != hasScanner(after, s) {
			t.Errorf("%s has lost or gained the scanner", s)
		}
		for _, list := range []string{
			"content_filter", "transport_maps", "relay_recipient_maps", "smtpd_relay_restrictions", "smtpd_recipient_restrictions",
		} {
			if old, now := before.get(s, list), after.get(s, list); !strings.HasSuffix(now, old) {
				t.Errorf("%s of %s has changed from %q to %q, want at most additions", list, s, old, now)
			}
		}
		isWayBack := strings.Contains(s, postfixtest.FilterPort)
		if isWayBack && !strings.Contains(after.get(s, "receive_override_options"), "no_milters") {
			t.Errorf("the agent gets the incoming mail that a filter hands back to %s", s)
		}
	}
}

// releasedGuide returns Debian's Postfix after the steps in the guide of v0.19.0.
func releasedGuide() files {
	return debian().with("10587/inet/command=smtpd", "10587/inet/smtpd_client_restrictions=permit_mynetworks,reject",
		"10587/inet/smtpd_milters="+agent, "10587/inet/milter_default_action=tempfail", "10587/inet/smtpd_milter_maps=",
		"10587/inet/smtpd_proxy_filter=", "10587/inet/receive_override_options=", "disable_mime_output_conversion=yes",
		"smtp/inet/mynetworks=", "smtp/inet/smtpd_sasl_auth_enable=no", "authorized_submit_users=root")
}

func TestWarnings(t *testing.T) {
	closed := releasedGuide().with("10587/inet/smtpd_tls_security_level=none")
	without := func(name string) files {
		f := closed.with()
		delete(f, name)
		return f
	}
	submission := closed.with("587/inet/command=smtpd")
	for _, tt := range []struct {
		files files
		want  string // in the only warning, or "" for none
	}{
		{closed, ""},
		{releasedGuide(), "postconf -P 10587/inet/smtpd_tls_security_level=none"},
		{releasedGuide().with("10587/inet/smtpd_tls_security_level=may"), ""},
		{closed.with("smtpd_milters=" + agent), "main.cf names"},
		{closed.with("non_smtpd_milters={ inet:localhost:8891, default_action=accept }"), "main.cf names"},
		{closed.with("smtpd_milters=inet:scanner.example:8891 inet:127.0.0.1:18891"), ""},
		{closed.with("smtpd_sasl_auth_enable=yes"), ""},
		{closed.with("smtp/inet/mynetworks=192.0.2.40"), ""},
		{without("smtp/inet/mynetworks"), "smtp/inet passes outgoing mail"},
		{without("smtp/inet/smtpd_sasl_auth_enable").with("smtpd_sasl_auth_enable=yes"), "smtp/inet passes outgoing mail"},
		{closed.with("smtp/inet/command=postscreen", "smtpd/pass/command=smtpd"), "smtpd/pass passes outgoing mail"},
		{without("authorized_submit_users"), "the command sendmail"},
		{submission, "the clients in mynetworks"},
		{submission.with("587/inet/smtpd_milters="), ""},
		{submission.with("587/inet/mynetworks=", "smtpd_sasl_auth_enable=yes"), "authd agent connect --logins"},
	} {
		plan, err := postfix.NewPlan(tt.files.settings(), options(postfix.Options{}))
		if err != nil || len(plan.Changes) > 0 {
			t.Fatalf("NewPlan(%v) = %+v, %v, want no changes", tt.files, plan, err)
		}
		got := strings.Join(plan.Warnings, "\n")
		if len(plan.Warnings) > 1 || !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("NewPlan(%v) warns %q, want %q", tt.files, plan.Warnings, tt.want)
		}
	}
}

func TestRefusalNamesItsCause(t *testing.T) {
	submission := debian().with("587/inet/command=smtpd", "587/inet/smtpd_sasl_auth_enable=yes")
	bounces := postfix.Options{Bounces: "mailer-b"}
	keep := func(item string) postfix.Options { return postfix.Options{Close: true, Keep: []string{item}} }
	for _, tt := range []struct {
		files files
		flags postfix.Options
		want  string
	}{
		{debian().with("127.0.0.1:10587/inet/command=smtpd"), postfix.Options{}, "already has a service on port 10587"},
		{submission.with("587/inet/smtpd_proxy_filter=127.0.0.1:10024"), postfix.Options{Logins: true}, "587/inet/smtpd_proxy_filter"},
		{debian().with("smtpd_milters="+agent, "2525/inet/command=smtpd"), postfix.Options{Close: true}, "2525/inet/smtpd_milters="},
		{debian(), keep("0.0.0.0/0"), "everyone"},
		{debian(), keep("192.0.2.40/24"), "192.0.2.0/24"},
		{debian(), keep("192.0.2"), "neither"},
		{debian(), keep("a;b"), "neither"},
		{debian(), postfix.Options{Bounces: "bounces"}, "hyphen"},
		{debian(), postfix.Options{Bounces: "a-b;id"}, "hyphen"},
		{debian().with("inet_interfaces=loopback-only"), bounces, "inet_interfaces"},
		{debian().with("smtp/inet/smtpd_proxy_filter=127.0.0.1:10024"), bounces, "smtp/inet/smtpd_proxy_filter"},
		{debian().with("smtp/inet/smtpd_restriction_classes=a"), bounces, "smtp/inet/smtpd_restriction_classes"},
		{debian().with("smtpd_milters=" + agent), bounces, "--close"},
		{submission.with("587/inet/smtpd_relay_restrictions=check_client_access static:{REJECT go away}"), bounces, "587/inet/smtpd_relay"},
	} {
		if _, err := postfix.NewPlan(tt.files.settings(), options(tt.flags)); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("NewPlan(%v, %+v) = %v, want an error with %q", tt.files, tt.flags, err, tt.want)
		}
	}
}

// rspamd and OpenDKIM would sign a tenant's mail for any customer.
func TestOtherSignerGetsNoLogins(t *testing.T) {
	settings := releasedGuide().with("587/inet/command=smtpd", "587/inet/smtpd_sasl_auth_enable=yes").settings()
	opts := postfix.Options{Signer: []postfix.Milter{agent}}
	if plan, err := postfix.NewPlan(settings, opts); err != nil || strings.Contains(strings.Join(plan.Warnings, " "), "--logins") {
		t.Errorf("NewPlan(%+v) = %+v, %v, want no advice to use --logins", opts, plan, err)
	}
	opts.Logins = true
	if plan, err := postfix.NewPlan(settings, opts); err == nil {
		t.Errorf("NewPlan(%+v) = %+v, want an error", opts, plan)
	}
}

func TestPlanListsCopiesOfRetiredMilters(t *testing.T) {
	f := releasedGuide().with("10587/inet/smtpd_milters="+scanner+","+agent, "587/inet/command=smtpd", "587/inet/smtpd_milters="+scanner)
	for inMainCf, want := range map[string]int{scanner: 0, "": 2} {
		plan, err := postfix.NewPlan(f.with("smtpd_milters="+inMainCf).settings(), options(postfix.Options{}))
		if err != nil || len(plan.ExtraMilters) != want {
			t.Errorf("with the milters %q in main.cf, NewPlan = %+v, %v, want %d copies", inMainCf, plan, err, want)
		}
	}
}

func TestPlanValues(t *testing.T) {
	const deferring = ",default_action=tempfail}"
	closing := postfix.Options{Close: true}
	for _, tt := range []struct {
		files         files
		opts          postfix.Options
		setting, want string
	}{
		{
			debian().with("smtpd_milters=unix:a, { inet:b:1, { default_action = accept } }  inet:c:2"), options(postfix.Options{}),
			"10587/inet/smtpd_milters", "unix:a,{inet:b:1,{default_action=accept}},inet:c:2,{" + agent + deferring,
		},
		{
			releasedGuide().with("10587/inet/smtpd_milters={" + agent + ",default_action=accept,command_timeout=9s}"), options(closing),
			"10587/inet/smtpd_milters", "{" + agent + ",command_timeout=9s" + deferring,
		},
		{
			debian(), postfix.Options{Signer: []postfix.Milter{"unix:/run/a.sock", "unix:/var/spool/postfix/authd/a.sock"}},
			"10587/inet/smtpd_milters", "{unix:authd/a.sock" + deferring,
		},
		{
			debian().with("smtpd_milters=local:/authd/a.sock, unix:/run/rspamd/a.sock"),
			postfix.Options{Signer: []postfix.Milter{"unix:/var/spool/postfix/authd/a.sock"}, Close: true},
			"smtpd_milters", "unix:/run/rspamd/a.sock",
		},
		{
			debian().with("smtp/inet/content_filter=spam", "spam/unix/command=pipe user=spamd:mail argv=/usr/local/bin/filter",
				"footer/unix/command=pipe user=filter argv=/usr/bin/wrap /usr/sbin/sendmail"), options(closing),
			"authorized_submit_users", "filter,root,spamd",
		},
		{
			releasedGuide().with("smtp/inet/mynetworks=192.0.2.40"),
			options(postfix.Options{Close: true, Keep: []string{"192.0.2.40", "[2001:db8::1]", " 198.51.100.0/24"}}),
			"smtp/inet/mynetworks", "198.51.100.0/24,[2001:db8::1],192.0.2.40",
		},
	} {
		plan, err := postfix.NewPlan(tt.files.settings(), tt.opts)
		if err != nil {
			t.Fatalf("NewPlan(%v, %+v): %v", tt.files, tt.opts, err)
		}
		if got := tt.files.apply(t, plan.Changes)[tt.setting]; got != tt.want {
			t.Errorf("NewPlan(%v, %+v) sets %s to %q, want %q", tt.files, tt.opts, tt.setting, got, tt.want)
		}
	}
}

// main.cf may lose the agent only once each service has its own, and is written only once.
func TestScriptChangesMainCfLast(t *testing.T) {
	f := debian().with("smtpd_milters="+agent, "587/inet/command=smtpd", "587/inet/smtpd_sasl_auth_enable=yes")
	plan, err := postfix.NewPlan(f.settings(), options(postfix.Options{Close: true, Bounces: "mailer-b"}))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for line := range strings.Lines(plan.Script()) {
		if words := strings.Fields(line); len(words) > 1 && strings.HasPrefix(line, "post") {
			got = append(got, strings.NewReplacer("-M", "master.cf", "-P", "master.cf", "-e", "main.cf").Replace(words[1]))
		}
	}
	if want := []string{"master.cf", "reload", "main.cf", "reload"}; !slices.Equal(slices.Compact(got), want) ||
		strings.Count(plan.Script(), "postconf -e") != 1 {
		t.Errorf("the script does not have the order %q:\n%s", want, plan.Script())
	}
}

// FuzzPlan checks that no list of milters makes the plan panic, or forget the signer.
func FuzzPlan(f *testing.F) {
	for _, list := range []string{"", agent, "{" + agent, "}{ " + agent + " } {}", "{ " + scanner + " { a = b } }"} {
		f.Add(list)
	}
	f.Fuzz(func(t *testing.T, list string) {
		settings := debian().with("587/inet/command=smtpd", "587/inet/smtpd_sasl_auth_enable=yes").settings()
		settings.Written["smtpd_milters"], settings.Expanded["smtpd_milters"] = list, list
		opts := options(postfix.Options{Logins: true, Close: true})
		plan, err := postfix.NewPlan(settings, opts)
		if err != nil {
			return
		}
		for _, c := range plan.Changes {
			if c.Name == "587/inet/smtpd_milters" && !strings.Contains(c.Value, "default_action=tempfail") {
				t.Errorf("with the milters %q, the plan sets %s = %q, want an entry that defers mail", list, c.Name, c.Value)
			}
		}
	})
}
