package postfix

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

// Options says what a [Plan] must achieve. If only Signer is set, the plan adds a port on which
// applications submit mail to be signed, and corrects any setting that would let mail bypass the
// signing milter there. The other options can stop mail that Postfix carries today, so the operator
// must ask for each of them.
type Options struct {
	// Signer has all addresses of the milter that signs. If it is empty, the plan deals only with
	// bounces, as on an MX host.
	Signer []Milter
	// IsAgent is set if the signer is the agent, which alone checks that a login may use its From
	// address. Any other signer would sign a tenant's mail for whichever customer it names.
	IsAgent bool
	// Command is the command that repeats the plan for this signer. Warnings name it, with more flags.
	Command string

	Logins  bool     // give the signer the mail of clients that log in
	Close   bool     // let no outgoing mail leave through port 25 or the command sendmail
	Keep    []string // with Close, the networks and users whose mail may still leave there
	Bounces string   // the local part of the bounce addresses to receive, or ""
}

// A Plan lists the changes that Postfix needs, and what the operator should know about them.
type Plan struct {
	Changes  []Change // [Plan.Script] puts them into a safe order
	Effects  []string // the mail that the changes stop, and the filters that they bypass
	Warnings []string // what is still wrong after the changes

	// The other fields list what the plan cannot know without a look at the machine.

	NewListeners []string     // the addresses at which Postfix will listen, which must be free
	KeptUsers    []string     // the users in Options.Keep, which must exist
	BounceUser   string       // the user who will own BounceDir, if the plan adds that mailbox
	ExtraMilters []MilterCopy // which should be running
}

// A Change is one step of a [Plan].
type Change struct {
	Kind   ChangeKind
	Name   string
	Value  string
	Reason string // whole sentences, which do not depend on the settings
}

// A ChangeKind says what the name and the value of a [Change] are.
type ChangeKind int

const (
	AddUser      ChangeKind = iota // the name of a system user, and its home directory
	WriteTable                     // the path of a file of authd's own, and its lines
	AddService                     // a service such as "10587/inet", and its line in master.cf
	SetOption                      // an option such as "10587/inet/content_filter", and its value
	SetParameter                   // a parameter of main.cf, and its value
)

// NewPlan returns the changes that settings need to achieve opts. Once they are made, a second plan
// with the same options has none. If a change would destroy something of the operator's, NewPlan
// returns an error that names the setting. It does not modify settings.
func NewPlan(settings Settings, opts Options) (*Plan, error) {
	p := &planner{
		Settings: Settings{Written: maps.Clone(settings.Written), Expanded: maps.Clone(settings.Expanded)},
		opts:     opts,
	}
	hasSigner := len(opts.Signer) > 0
	for _, job := range []struct {
		isWanted bool
		plan     func() error
	}{
		{hasSigner, p.connectSigner},
		{hasSigner && opts.Close, p.closeOtherWays},
		{opts.Bounces != "", p.receiveBounces},
		{true, p.keepLoginsFromBounces},
	} {
		if !job.isWanted {
			continue
		}
		if err := job.plan(); err != nil {
			return nil, err
		}
	}
	if hasSigner {
		p.warnOfOpenWays()
		p.warnOfSTARTTLS()
		p.listExtraMilters()
	}
	for _, c := range p.plan.Changes {
		if c.Kind == SetOption && strings.ContainsAny(c.Value, " \t") {
			return nil, fmt.Errorf("%s must change, but postconf cannot write its spaces into master.cf. "+
				"Move its value to a parameter of your own in main.cf, and let the service refer to that with $NAME", c.Name)
		}
	}
	return &p.plan, nil
}

// A planner builds a plan. It applies each change to its own copy of the settings at once, so that
// each job sees the result of those before it.
type planner struct {
	Settings
	opts Options
	plan Plan
}

// add appends a change to the plan, and removes any earlier change of the same setting.
func (p *planner) add(c Change) {
	p.plan.Changes = slices.DeleteFunc(p.plan.Changes, func(earlier Change) bool {
		return earlier.Kind == c.Kind && earlier.Name == c.Name
	})
	p.plan.Changes = append(p.plan.Changes, c)
}

// set plans to give the named parameter of main.cf, or option of a service in master.cf, the given
// value. It does nothing if the file already sets that value.
func (p *planner) set(name, value, reason string) {
	if p.isWritten(name) && p.Expanded[name] == value {
		return
	}
	kind := SetParameter
	if strings.Contains(name, "/") {
		kind = SetOption
	}
	p.add(Change{kind, name, value, reason})
	p.Written[name] = value
	p.Expanded[name] = value
}

// prepend plans to put items at the start of the list in the named Postfix setting, unless the list
// has them. If name is an option that its service does not have yet, the new option continues with
// the list that the service has so far inherited from main.cf.
func (p *planner) prepend(name string, items []string, reason string) {
	source := name
	if !p.isWritten(name) {
		source = path.Base(name)
	}
	expanded := p.Expanded[source]
	if listHas(expanded, items...) {
		return
	}
	// The operator's text keeps each $name, so that the list still follows that parameter.
	value := strings.TrimSuffix(strings.Join(items, " ")+", "+p.text(source), ", ")
	if strings.Contains(name, "/") {
		value = joinList(splitList(value))
	}
	p.set(name, value, reason)
	p.Expanded[name] = joinList(items) + "," + expanded
}

// addService plans to add the service s to master.cf. The arguments unprivileged, chroot and
// program are the columns unpriv, chroot and command of its line there.
func (p *planner) addService(s service, unprivileged, chroot, program, reason string) {
	name, kind := path.Split(string(s))
	private := "-"
	if kind == "inet" {
		private = "n"
	}
	line := []string{strings.TrimSuffix(name, "/"), kind, private, unprivileged, chroot, "-", "-", program}
	p.add(Change{AddService, string(s), strings.Join(line, " "), reason})
	p.Expanded[s.setting("chroot")] = chroot
	p.Expanded[s.setting("command")] = program
}

// writeTable writes a lookup table beside main.cf, and returns its path.
func (p *planner) writeTable(name string, lines []string, reason string) string {
	file := path.Join(p.Expanded["config_directory"], name)
	p.add(Change{WriteTable, file, strings.Join(lines, "\n"), reason})
	return file
}

// announce adds a sentence to [Plan.Effects], which tell the operator beforehand what will stop
// working once the plan is applied.
func (p *planner) announce(format string, args ...any) {
	p.plan.Effects = append(p.plan.Effects, fmt.Sprintf(format, args...))
}

func (p *planner) warn(format string, args ...any) {
	p.plan.Warnings = append(p.plan.Warnings, fmt.Sprintf(format, args...))
}
