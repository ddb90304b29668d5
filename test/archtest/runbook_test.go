package archtest

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"authd/internal/cli"
	"authd/internal/testenv"
)

// readRunbook returns the runbook, and the pages to which it sends the operator.
func readRunbook(t *testing.T) (text []byte) {
	t.Helper()
	for _, name := range []string{"runbook", "troubleshooting", "theft", "recovery", "rebuild", "move-node", "upgrade"} {
		page, err := os.ReadFile("../../docs/how-to/" + name + ".md")
		if err != nil {
			t.Fatal(err)
		}
		text = append(append(text, page...), '\n')
	}
	return text
}

// Every authd command line in the runbook, whether in a code block or in backquotes, must parse.
func TestRunbookCommandsParse(t *testing.T) {
	testenv.MarkSlow(t)
	pilot, err := os.ReadFile("../../docs/how-to/pilot.md")
	if err != nil {
		t.Fatal(err)
	}
	text := append(readRunbook(t), pilot...)
	file := t.TempDir() + "/x.snapshot"
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Chdir(t.TempDir()) // create the files that the commands expect in the working directory
	if err := errors.Join(os.WriteFile("kek", nil, 0o600), os.WriteFile("backup.key", nil, 0o600),
		os.Mkdir("authd-cluster", 0o700), os.Mkdir("new-ca", 0o700)); err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, m := range regexp.MustCompile("(?m)(?:^    |`)(authd [a-z][^`\n]*)").FindAllStringSubmatch(string(text), -1) {
		line, _, _ := strings.Cut(m[1], " >") // drop shell redirections
		line, _, _ = strings.Cut(line, " </dev/null")
		line = strings.TrimSuffix(line, " &&")
		line = regexp.MustCompile(` <[^>]*$`).ReplaceAllString(line, "")
		if line == "authd domain show" {
			line += " send.customer.example" // prose omits the required argument
		}
		args := regexp.MustCompile(`"[^"]*"|\S+`).FindAllString(line, -1)[1:]
		for i, arg := range args {
			if strings.HasSuffix(arg, ".snapshot") || strings.HasSuffix(arg, "authd-recovery.key") {
				args[i] = file
			}
		}
		found++
		parser := cli.NewCommandParser(t.Context())
		t.Setenv("AUTHD_ADDR", "http://127.0.0.1:8301")
		t.Setenv("AUTHD_TOKEN", "authd_test")
		if _, err := parser.Parse(args); err != nil {
			t.Errorf("runbook command %s does not parse: %v", m[1], err)
		}
	}
	if found < 15 {
		t.Errorf("found %d commands in the runbook, want at least 15", found)
	}
}

// Every metric that the runbook mentions must exist.
func TestRunbookMetricsExist(t *testing.T) {
	text := readRunbook(t)
	source := readMetricsSource(t)
	names := regexp.MustCompile(`authd_([a-z_]+)`).FindAllStringSubmatch(string(text), -1)
	if len(names) == 0 {
		t.Fatalf("found no metrics in the runbook")
	}
	for _, m := range names {
		if !definesMetric(source, m[1]) {
			t.Errorf("runbook mentions unknown metric %s", m[0])
		}
	}
}

func readMetricsSource(t *testing.T) string {
	t.Helper()
	var source strings.Builder
	for _, s := range parsedSources(t) {
		isMetricsFile := strings.Contains(s.name, "metrics") || strings.Contains(string(s.text), "prometheus.")
		if isMetricsFile && !s.isTest {
			source.Write(s.text)
		}
	}
	return source.String()
}

// definesMetric reports whether source contains a metric with the given name, which excludes the
// prefix "authd_".
func definesMetric(source, name string) bool {
	return strings.Contains(source, `"`+name+`"`) || strings.Contains(source, `"authd_`+name+`"`)
}

// Every alert must use existing metrics and refer to a section of the runbook. The number of alerts
// is limited, because operators learn to ignore them if there are too many.
func TestAlertsUseExistingMetricsAndRunbookSections(t *testing.T) {
	rules, err := os.ReadFile("../../deploy/alerts.yml")
	if err != nil {
		t.Fatal(err)
	}
	runbook, err := os.ReadFile("../../docs/how-to/runbook.md")
	if err != nil {
		t.Fatal(err)
	}
	source := readMetricsSource(t)
	text := string(rules)
	for _, m := range regexp.MustCompile(`expr:(?: >-\n)?[^:]*`).FindAllString(text, -1) {
		for _, name := range regexp.MustCompile(`authd_([a-z_]+)`).FindAllStringSubmatch(m, -1) {
			if !definesMetric(source, name[1]) {
				t.Errorf("alert uses unknown metric %s", name[0])
			}
		}
	}
	alerts := strings.Count(text, "- alert:")
	sections := regexp.MustCompile(`runbook: "([^"]+)"`).FindAllStringSubmatch(text, -1)
	if alerts < 10 || alerts > 16 {
		t.Errorf("found %d alerts, want 10 to 16", alerts)
	}
	if len(sections) != alerts {
		t.Errorf("found %d runbook references, want one for each of %d alerts", len(sections), alerts)
	}
	for _, m := range sections {
		if !strings.Contains(string(runbook), "## "+m[1]+"\n") {
			t.Errorf("the runbook has no section %q", m[1])
		}
	}
}

// Every local user can read the arguments of a process, so no example in the documentation or in
// the program's output may pass a token as an argument.
func TestExamplesDoNotPassTokensAsArguments(t *testing.T) {
	files := allDocs(t)
	for _, pattern := range []string{"../../README.md", "../../deploy/*",
		"../../internal/cli/*.go", "../../internal/node/*.go", "../../internal/dev/*.go"} {
		found, err := filepath.Glob(pattern)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, found...)
	}
	tokenArgPattern := regexp.MustCompile(`--token[ =]["'$a]|--oauth2-bearer|(?:-H|--header) *\\?["'](?:Authorization|X-Vault-Token)`)
	for _, example := range []string{`--token $T`, `--token "$(cat f)"`, `--token=authd_x`,
		`curl -H "Authorization: Bearer $T"`, `curl -H \"X-Vault-Token: $T\"`} {
		if !tokenArgPattern.MatchString(example) {
			t.Errorf("the pattern does not match %s, want a match", example)
		}
	}
	numRead := 0
	for _, path := range files {
		text, err := os.ReadFile(path)
		if err != nil || strings.HasSuffix(path, "_test.go") {
			continue // a directory or a test file
		}
		numRead++
		for i, line := range strings.Split(string(text), "\n") {
			if tokenArgPattern.MatchString(line) {
				t.Errorf("%s:%d: token passed as an argument: %s", path, i+1, strings.TrimSpace(line))
			}
		}
	}
	if numRead < 50 {
		t.Errorf("read %d files, want at least 50", numRead)
	}
}

// Every command line in the systemd units must parse.
func TestSystemdUnitCommandsParse(t *testing.T) {
	units, err := filepath.Glob("../../deploy/*.service")
	if err != nil || len(units) < 2 {
		t.Fatalf("systemd units = %q, %v, want at least 2", units, err)
	}
	for _, path := range units {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		lines := regexp.MustCompile(`/usr/bin/authd ([^\n']+)`).FindAllStringSubmatch(string(text), -1)
		if len(lines) == 0 {
			t.Errorf("%s: no command found", path)
		}
		for _, m := range lines {
			parser := cli.NewCommandParser(t.Context())
			if _, err := parser.Parse(regexp.MustCompile(`"[^"]*"|\S+`).FindAllString(m[1], -1)); err != nil {
				t.Errorf("%s: command %s does not parse: %v", path, m[0], err)
			}
		}
	}
}
