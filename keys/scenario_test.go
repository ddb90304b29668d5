package keys

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// The README in testdata describes the format of the scenarios in testdata/rotations.

const minScenarioFiles = 12

func TestRotations(t *testing.T) {
	files, err := filepath.Glob("../testdata/rotations/*.txt")
	if err != nil {
		t.Fatal(err)
	}
	if len(files) < minScenarioFiles {
		t.Fatalf("%d scenarios found, want at least %d", len(files), minScenarioFiles)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			text, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			s := &scenario{startTime: time.Date(2026, 11, 1, 0, 0, 0, 0, time.UTC).Unix(), policy: shortRetirePolicy(), usage: RetiredKeyUsage{AllNodesReported: true}}
			s.now = s.startTime
			for i, line := range strings.Split(string(text), "\n") {
				line, _, _ = strings.Cut(line, "#")
				if err := s.runLine(strings.TrimSpace(line)); err != nil {
					t.Fatalf("%s:%d: %s: %v", file, i+1, strings.TrimSpace(line), err)
				}
			}
			if s.numExpectations == 0 {
				t.Errorf("%s has no expectations, want at least one", file)
			}
		})
	}
}

type scenario struct {
	startTime, now  int64
	policy          Policy
	ring            Ring
	algorithms      []Algorithm
	numExpectations int
	usage           RetiredKeyUsage // complete and unused until a usage line changes it
}

func (s *scenario) runLine(runLine string) error {
	if runLine == "" {
		return nil
	}
	words := strings.Fields(runLine)
	switch words[0] {
	case "expect":
		s.numExpectations++
		if rest, ok := strings.CutPrefix(runLine, "expect error "); ok {
			return s.expectRejection(rest)
		}
		return s.checkExpectation(words[1:])
	case "at":
		offset, err := parseTimeOffset(words[1])
		if err != nil {
			return err
		}
		if s.startTime+offset < s.now {
			return errors.New("time must not go backward")
		}
		s.now = s.startTime + offset
		return nil
	}
	return s.runCommand(words)
}

// expectRejection runs a line of the form "expect error [until +TIME] COMMAND [| TEXT]", without
// its first two words.
func (s *scenario) expectRejection(rest string) error {
	command, want, _ := strings.Cut(rest, "|")
	words := strings.Fields(command)
	var until int64
	if words[0] == "until" {
		offset, err := parseTimeOffset(words[1])
		if err != nil {
			return err
		}
		until, words = s.startTime+offset, words[2:]
	}
	before := s.ring.AppendEncoded(nil)
	err := s.runCommand(words)
	if err == nil {
		return errors.New("command succeeded, want an error")
	}
	if !bytes.Equal(before, s.ring.AppendEncoded(nil)) {
		return errors.New("rejected command changed the ring")
	}
	if want = strings.TrimSpace(want); !strings.Contains(err.Error(), want) {
		return fmt.Errorf("got error %q, want one containing %q", err, want)
	}
	var notReady *NotReadyError
	if until != 0 && !errors.As(err, &notReady) {
		return fmt.Errorf("got error %q, want a NotReadyError", err)
	}
	if until != 0 && notReady.ReadyAt != until {
		return fmt.Errorf("not ready until %s, want %s", s.formatTimeOffset(notReady.ReadyAt), s.formatTimeOffset(until))
	}
	return nil
}

func (s *scenario) runCommand(words []string) error {
	var next Ring
	var err error
	switch words[0] {
	case "policy":
		return s.setPolicy(words[1:])
	case "validate_policy":
		if words[1] == "cname" {
			return s.policy.Check(FixedSlots)
		}
		return s.policy.Check(UniqueSelectors)
	case "usage":
		return s.setUsage(words[1:])
	case "dns":
		return s.setCustomerDNS(words[1:])
	case "ring":
		next, err = s.startRing(words[1:])
	case "step":
		next, err = s.runStep(words[1:])
	case "run":
		next, err = s.runDueSteps(words[1:])
	case "revoke":
		force := words[1] == "force"
		key, ok := s.ring.KeyBySelector(words[len(words)-1])
		if !ok {
			return errors.New("no such key")
		}
		next, err = s.ring.revokeKey(key.ID, s.now, force)
	case "emergency", "emergency_all_keys":
		next, err = s.rotateEmergency(words[1:], words[0] == "emergency_all_keys")
	case "rotate", "drill":
		var a Algorithm
		a, err = ParseAlgorithm(words[1])
		switch {
		case err != nil:
		case words[0] == "drill":
			next, err = s.ring.RotateDrill(a, 0, s.now, s.policy)
		default:
			next, err = s.ring.RequestRotation(a)
		}
	case "delete":
		next = s.ring.BeginDeletion(s.now, s.policy)
	case "restore":
		var material []Material
		for _, word := range words[1:] {
			a, err := ParseAlgorithm(word)
			if err != nil {
				return err
			}
			material = append(material, s.newMaterial(s.ring, a, len(material)))
		}
		next, err = s.ring.Undelete(s.now, s.algorithms, material)
	default:
		return errors.New("unknown command")
	}
	if err != nil {
		return err
	}
	s.ring = next
	return s.roundTripRing()
}

// rotateEmergency runs a command with the arguments "ALGORITHM ACTION [SELECTOR]".
func (s *scenario) rotateEmergency(words []string, compromised bool) (Ring, error) {
	a, err := ParseAlgorithm(words[0])
	if err != nil {
		return Ring{}, err
	}
	var from uint32
	if len(words) == 3 {
		key, ok := s.ring.KeyBySelector(words[2])
		if !ok {
			return Ring{}, errors.New("no such key")
		}
		from = key.ID
	}
	action := ActionRetire
	for action.isValid() && words[1] != action.String() {
		action++
	}
	if !action.isValid() {
		return Ring{}, fmt.Errorf("unknown action %q", words[1])
	}
	if compromised {
		return s.ring.RotateAfterStoreCompromise(a, from, action, s.now, s.policy)
	}
	return s.ring.RotateEmergency(a, from, action, s.now, s.policy)
}

// roundTripRing encodes and decodes the ring, as the state machine does for every command.
func (s *scenario) roundTripRing() error {
	encoded := s.ring.AppendEncoded(nil)
	decoded, err := DecodeRing(string(encoded), func(selector string) string {
		k, _ := s.ring.KeyBySelector(selector)
		return k.Payload
	})
	if err != nil {
		return err
	}
	if !bytes.Equal(decoded.AppendEncoded(nil), encoded) {
		return errors.New("the decoded ring encodes differently, want the same bytes")
	}
	decoded.CustomerDNS = s.ring.CustomerDNS
	s.ring = decoded
	return nil
}

var observedRecordPattern = regexp.MustCompile(`^(delegation|ke?[123])=(?:(cname|found)|missing|key(\d+))(?:@(.+))?$`)

// setCustomerDNS runs a command with the arguments "[selectors=2] [SELECTOR=cname|missing|keyN[@TIME]]…
// [delegation=found|missing[@TIME]]".
func (s *scenario) setCustomerDNS(words []string) error {
	observed := &s.ring.CustomerDNS
	if !observed.Checked {
		for a := range observed.Records {
			for slot := range observed.Records[a] {
				observed.Records[a][slot].Found = true
			}
		}
	}
	observed.Checked, observed.ChangedAt = true, s.now
	for _, word := range words {
		if word == "selectors=2" {
			observed.SlotsPerAlgorithm = 2
			continue
		}
		match := observedRecordPattern.FindStringSubmatch(word)
		if match == nil {
			return fmt.Errorf("unknown record %q", word)
		}
		record := &observed.Records[0][0]
		slot := match[1][len(match[1])-1] - '1'
		if match[1] != "delegation" {
			record = &observed.Records[strings.Count(match[1], "e")][slot]
		}
		id, _ := strconv.Atoi("0" + match[3])
		*record = ObservedRecord{Found: match[2] != "" || id != 0, TXTKeyID: uint32(id)}
		if match[4] == "" {
			continue
		}
		clearAt, err := parseTimeOffset(match[4])
		if err != nil {
			return err
		}
		record.OldAnswerExpiresAt = s.startTime + clearAt
	}
	return nil
}

func (s *scenario) setPolicy(words []string) error {
	before := s.policy
	fields := map[string]*time.Duration{
		"rotation_period": &s.policy.Period, "activation_margin": &s.policy.ActivationMargin, "rollback_window": &s.policy.RollbackPeriod,
		"signer_cache_ttl": &s.policy.SignerCacheTTL, "min_retire_period": &s.policy.MinRetireInterval, "retire_period": &s.policy.RetireInterval,
		"revoked_period": &s.policy.RevokedPeriod,
	}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		if fields[name] == nil {
			return fmt.Errorf("unknown field %q", name)
		}
		span, err := parseTimeOffset("+" + value)
		if err != nil {
			return err
		}
		*fields[name] = time.Duration(span) * time.Second
	}
	if len(s.ring.Keys) > 0 {
		s.policy = s.policy.Supersede(before, s.now)
	}
	return nil
}

// setUsage runs a command with the arguments "[unknown] [switched] [last_fetched=TIME]".
func (s *scenario) setUsage(words []string) error {
	s.usage = RetiredKeyUsage{AllNodesReported: true}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		switch name {
		case "unknown":
			s.usage.AllNodesReported = false
			continue
		case "switched":
			s.usage.SignersSwitched = true
			continue
		}
		offset, err := parseTimeOffset(value)
		if err != nil {
			return err
		}
		switch name {
		case "last_fetched":
			s.usage.LastDeliveryAt = s.startTime + offset
		default:
			return fmt.Errorf("unknown key usage %q", name)
		}
	}
	return nil
}

// startRing runs a command with the arguments "MODE ALGORITHM… [without standby|keys] [jitter=N]".
func (s *scenario) startRing(words []string) (Ring, error) {
	mode := UniqueSelectors
	if words[0] == "cname" {
		mode = FixedSlots
	}
	var jitter int16
	withStandby, withKeys := true, true
	for _, word := range words[1:] {
		if value, ok := strings.CutPrefix(word, "jitter="); ok {
			number, err := strconv.ParseInt(value, 10, 16)
			if err != nil {
				return Ring{}, err
			}
			jitter = int16(number)
			continue
		}
		if word == "without" || word == "standby" || word == "keys" {
			withStandby, withKeys = false, word != "keys"
			continue
		}
		a, err := ParseAlgorithm(word)
		if err != nil {
			return Ring{}, err
		}
		s.algorithms = append(s.algorithms, a)
	}
	s.policy.Algorithms = s.algorithms
	if !withKeys {
		return NewRing(mode, jitter, s.now, nil, nil)
	}
	var active, standbys []Material
	empty := Ring{Mode: mode, NextID: 1}
	for i, a := range s.algorithms {
		active = append(active, s.newMaterial(empty, a, i))
	}
	for i, a := range s.algorithms {
		if withStandby {
			standbys = append(standbys, s.newMaterial(empty, a, len(active)+i))
		}
	}
	if mode == FixedSlots {
		for i := range active {
			active[i].Selector = ""
		}
		for i := range standbys {
			standbys[i].Selector = ""
		}
	}
	return NewRing(mode, jitter, s.now, active, standbys)
}

// newMaterial returns fake material for the key with ID r.NextID+idOffset. Key 7 gets the payload
// "…p=key7" and, with unique selectors, the selector s7.
func (s *scenario) newMaterial(r Ring, a Algorithm, idOffset int) Material {
	id := r.NextID + uint32(idOffset)
	m := Material{Algorithm: a, SealedForKeyID: id, SealedPrivateKey: fmt.Appendf(nil, "sealed %d", id), Payload: fmt.Sprintf("%skey%d", RevokedPayload(a), id)}
	if r.Mode == UniqueSelectors {
		m.Selector = fmt.Sprintf("s%d", id)
	}
	return m
}

// runStep applies the step that words name or, if words is empty, the next step, which must be due.
func (s *scenario) runStep(words []string) (Ring, error) {
	if len(words) == 0 {
		next, due, ok := s.ring.NextStep(s.policy)
		if !ok {
			return Ring{}, errors.New("no step is planned")
		}
		if due > s.now {
			return Ring{}, fmt.Errorf("%s %s is due only at %s", next.Kind, s.ring.describeStepTarget(next), s.formatTimeOffset(due))
		}
		return s.applyStep(s.ring, next, s.now)
	}
	step, err := s.parseStep(words)
	if err != nil {
		return Ring{}, err
	}
	return s.applyStep(s.ring, step, s.now)
}

func (s *scenario) parseStep(words []string) (Step, error) {
	for kind := StepPublish; kind <= StepDelete; kind++ {
		if kind.String() != words[0] {
			continue
		}
		if kind == StepPublish {
			a, err := ParseAlgorithm(words[1])
			return Step{Kind: kind, Algorithm: a}, err
		}
		key, ok := s.ring.KeyBySelector(words[1])
		if !ok {
			return Step{}, fmt.Errorf("no key %s", words[1])
		}
		return Step{Kind: kind, Algorithm: key.Algorithm, KeyID: key.ID}, nil
	}
	return Step{}, fmt.Errorf("unknown step %q", words[0])
}

func (s *scenario) applyStep(r Ring, step Step, at int64) (Ring, error) {
	var m *Material
	if step.Kind == StepPublish {
		material := s.newMaterial(r, step.Algorithm, 0)
		m = &material
	}
	usage := s.usage
	if step.Kind == StepRevoke {
		step.Usage = &usage
	}
	return r.ApplyStep(step, at, s.policy, m)
}

// runDueSteps applies every step at its due time, up to now. It implements "run" and "run except
// STEP".
func (s *scenario) runDueSteps(words []string) (Ring, error) {
	except := ""
	if len(words) == 2 {
		except = words[1]
	}
	r := s.ring
	clock := max(s.startTime, s.ring.CustomerDNS.ChangedAt) // no step can precede the last change in the customer's DNS
	for range 1000 {
		planned := slices.DeleteFunc(r.PlannedSteps(s.policy), func(p PlannedStep) bool { return p.Kind.String() == except })
		if len(planned) == 0 || planned[0].Due > s.now {
			return r, nil
		}
		clock = max(clock, planned[0].Due)
		next, err := s.applyStep(r, planned[0].Step, clock)
		if err != nil {
			return Ring{}, err
		}
		r = next
	}
	return Ring{}, errors.New("steps are still due after 1000 iterations")
}

func (s *scenario) checkExpectation(words []string) error {
	switch words[0] {
	case "step":
		return s.expectStep(words[1:])
	case "stage":
		got := "deleted"
		if key, ok := s.ring.KeyBySelector(words[1]); ok {
			got = key.Stage.String()
		}
		return compareText(got, words[2])
	case "ready_at":
		key, _ := s.ring.KeyBySelector(words[1])
		if s.ring.ActivatableAt(key) == 0 {
			return compareText("unknown", words[2])
		}
		return compareText(s.formatTimeOffset(s.ring.ActivatableAt(key)), words[2])
	case "verifiable_at":
		key, _ := s.ring.KeyBySelector(words[1])
		until := s.ring.VerifiableAt(key)
		if until == 0 {
			return compareText("unknown", words[2])
		}
		return compareText(s.formatTimeOffset(until), words[2])
	case "needs_record":
		a, err := ParseAlgorithm(words[1])
		if err != nil {
			return err
		}
		return compareText(map[bool]string{true: "yes", false: "no"}[s.ring.NeedsCustomerRecord(a)], words[2])
	case "revoked_txt_keys":
		got := []string{}
		for _, id := range s.ring.RevokedKeysWithTXTCopy() {
			got = append(got, fmt.Sprintf("key%d", id))
		}
		return compareText(cmp.Or(strings.Join(got, " "), "none"), strings.Join(words[1:], " "))
	case "exposed_until":
		key, _ := s.ring.KeyBySelector(words[1])
		until := s.ring.ExposedUntil(key.ID, s.policy)
		if until == 0 {
			return compareText("unknown", words[2])
		}
		return compareText(s.formatTimeOffset(until), words[2])
	case "txt":
		got := []string{"none"}
		for _, record := range s.ring.Records(s.algorithms) {
			if record.Selector == words[1] {
				_, value, _ := strings.Cut(record.Payload, "p=")
				got = []string{value, "long"}
				if value == "" {
					got[0] = "empty"
				}
				if record.ShortTTL {
					got[1] = "short"
				}
			}
		}
		return compareText(strings.Join(got, " "), strings.Join(words[2:], " "))
	}
	return errors.New("unknown expectation")
}

func (s *scenario) expectStep(words []string) error {
	next, due, ok := s.ring.NextStep(s.policy)
	if !ok {
		return compareText("none", strings.Join(words, " "))
	}
	subject := next.Algorithm.String()
	if key, ok := s.ring.KeyByID(next.KeyID); ok {
		subject = key.Selector
	}
	return compareText(fmt.Sprintf("%s %s %s", next.Kind, subject, s.formatTimeOffset(max(due, s.startTime))), strings.Join(words, " "))
}

func compareText(got, want string) error {
	if got != want {
		return fmt.Errorf("got %q, want %q", got, want)
	}
	return nil
}

var timeUnits = []struct {
	name    string
	seconds int64
}{{"d", 86400}, {"h", 3600}, {"m", 60}, {"s", 1}}

var timeOffsetPattern = regexp.MustCompile(`^\+(?:\d+[dhms])+$`)

// parseTimeOffset parses a time offset such as "+30d2h" and returns it in seconds.
func parseTimeOffset(text string) (int64, error) {
	if !timeOffsetPattern.MatchString(text) {
		return 0, fmt.Errorf("time %q, want +30d2h5m", text)
	}
	var total, number int64
	for _, c := range text[1:] {
		if c >= '0' && c <= '9' {
			number = number*10 + int64(c-'0')
			continue
		}
		for _, unit := range timeUnits {
			if unit.name == string(c) {
				total += number * unit.seconds
			}
		}
		number = 0
	}
	return total, nil
}

func (s *scenario) formatTimeOffset(at int64) string {
	rest := at - s.startTime
	if rest == 0 {
		return "+0d"
	}
	text := "+"
	for _, unit := range timeUnits {
		if count := rest / unit.seconds; count > 0 {
			text += strconv.FormatInt(count, 10) + unit.name
			rest %= unit.seconds
		}
	}
	return text
}

// shortRetirePolicy returns the default policy with the lowest MinRetireInterval and a longer
// RetireInterval, so that a test can distinguish the two.
func shortRetirePolicy() Policy {
	p := DefaultPolicy()
	p.MinRetireInterval = retireIntervalLowerBound
	p.RetireInterval = 10 * day
	return p
}
