package e2e

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"

	"authd/test/testnet"
)

// fakePrograms are minimal implementations of the tools that documents and test scripts run besides
// authd, so that those tests need only Go. The test binary is linked into PATH under each name. A
// fake supports the options that the tests use and rejects all others. With the tag
// integration, scripts use the real tools, as lab tests do.
var fakePrograms = map[string]func(args []string) (code int, err error){"curl": fakeCurl, "dig": fakeDig}

// TestMain runs the tests, unless the binary was invoked under the name of one of the fakePrograms.
func TestMain(m *testing.M) {
	name := filepath.Base(os.Args[0])
	run, ok := fakePrograms[name]
	if !ok {
		os.Exit(m.Run())
	}
	code, err := run(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
	}
	os.Exit(code)
}

// installFakePrograms creates a symbolic link to the test binary in dir for each of the
// fakePrograms.
func installFakePrograms(t *testing.T, dir string) {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for name := range fakePrograms {
		if err := os.Symlink(self, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
}

// installRealPrograms is like [installFakePrograms], but writes wrappers that run the real tools
// without ~/.curlrc, ~/.digrc and proxies. Changing HOME would not be enough, because curl also
// finds the home directory in the user database.
func installRealPrograms(t *testing.T, dir string) {
	t.Helper()
	for name, options := range map[string]string{"curl": "-q --noproxy '*'", "dig": "-r"} {
		path := testnet.RequirePrograms(t, name)[0]
		wrapper := fmt.Appendf(nil, "#!/bin/sh\nexec '%s' %s \"$@\"\n", path, options)
		if err := writeProgram(filepath.Join(dir, name), wrapper); err != nil {
			t.Fatal(err)
		}
	}
}

// fakeCurl implements a subset of curl. It returns curl's exit codes, such as 22 for an HTTP error
// when -f is set.
func fakeCurl(args []string) (code int, err error) {
	var (
		client = http.Client{
			Timeout:       time.Minute,
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		}
		header                          = http.Header{}
		method, target                  string
		body                            []string
		failOnHTTPError, printErrorBody bool
	)
	for len(args) > 0 {
		option := args[0]
		args = args[1:]
		if !strings.HasPrefix(option, "-") {
			target = option
			continue
		}
		switch option {
		case "--fail":
			failOnHTTPError = true
			continue
		case "--fail-with-body":
			failOnHTTPError, printErrorBody = true, true
			continue
		}
		if strings.Trim(option, "-sSfL") == "" {
			// These are combinations of --silent, --show-error, --fail and --location.
			failOnHTTPError = failOnHTTPError || strings.Contains(option, "f")
			if strings.Contains(option, "L") {
				client.CheckRedirect = nil
			}
			continue
		}
		if len(args) == 0 {
			return 2, fmt.Errorf("%s needs a value", option)
		}
		value := args[0]
		args = args[1:]
		switch option {
		case "-X":
			method = value
		case "-d":
			body = append(body, value)
		case "--json":
			body = append(body, value)
			header.Set("Content-Type", "application/json")
			header.Set("Accept", "application/json")
		case "--data-urlencode":
			name, text, _ := strings.Cut(value, "=")
			body = append(body, name+"="+url.QueryEscape(text))
		case "-H":
			lines := []string{value}
			if value == "@-" {
				lines = nil
				for in := bufio.NewScanner(os.Stdin); in.Scan(); {
					lines = append(lines, in.Text())
				}
			} else if file, ok := strings.CutPrefix(value, "@"); ok {
				text, err := os.ReadFile(file)
				if err != nil {
					return 26, err
				}
				lines = strings.Split(strings.TrimSpace(string(text)), "\n")
			}
			for _, line := range lines {
				name, text, _ := strings.Cut(line, ":")
				header.Set(name, strings.TrimSpace(text))
			}
		case "--unix-socket":
			client.Transport = &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return (&net.Dialer{}).DialContext(ctx, "unix", value)
			}}
		default:
			return 2, fmt.Errorf("fake curl does not support option %s", option)
		}
	}
	if body != nil {
		method = cmp.Or(method, http.MethodPost)
		if header.Get("Content-Type") == "" {
			header.Set("Content-Type", "application/x-www-form-urlencoded")
		}
	}
	req, err := http.NewRequest(method, target, strings.NewReader(strings.Join(body, "&")))
	if err != nil {
		return 3, err
	}
	req.Header = header
	resp, err := client.Do(req)
	if err != nil {
		return 7, err
	}
	defer resp.Body.Close()
	if failOnHTTPError && resp.StatusCode >= http.StatusBadRequest {
		code, err = 22, errors.New(resp.Status)
	}
	if code == 0 || printErrorBody {
		if _, err := io.Copy(os.Stdout, resp.Body); err != nil {
			return 18, err
		}
	}
	return code, err
}

// fakeDig implements a subset of dig. It prints messages in the format of miekg/dns.
func fakeDig(args []string) (code int, err error) {
	var (
		server, port, tries = "", "53", 3
		client              = dns.Client{Timeout: 5 * time.Second}
		short               bool
		section             string // the only one to print
		q                   = new(dns.Msg)
		name, qtype         = ".", dns.TypeA
	)
	for i := 0; i < len(args); i++ {
		option, value, _ := strings.Cut(args[i], "=")
		number, _ := strconv.Atoi(value)
		switch {
		case strings.HasPrefix(option, "@"):
			server = option[1:]
		case option == "-p" && i+1 < len(args):
			i++
			port = args[i]
		case option == "+short":
			short = true
		case option == "+noall": // always used together with one section
		case option == "+answer", option == "+authority":
			section = option
		case option == "+tcp":
			client.Net = "tcp"
		case option == "+tries" && number > 0:
			tries = number
		case option == "+time" && number > 0:
			client.Timeout = time.Duration(number) * time.Second
		case strings.ContainsAny(option[:1], "+-"):
			return 1, fmt.Errorf("fake dig does not support option %s", option)
		case dns.StringToType[option] != 0:
			qtype = dns.StringToType[option]
		case strings.HasPrefix(option, "TYPE"):
			n, err := strconv.ParseUint(option[len("TYPE"):], 10, 16)
			if err != nil {
				return 1, err
			}
			qtype = uint16(n)
		default:
			name = dns.Fqdn(option)
		}
	}
	q.SetQuestion(name, qtype).SetEdns0(dns.DefaultMsgSize, false)
	resp := (*dns.Msg)(nil)
	for ; resp == nil; tries-- {
		if tries == 0 {
			return 9, err
		}
		resp, _, err = client.Exchange(q, net.JoinHostPort(server, port))
		if err == nil && resp.Truncated && client.Net == "" {
			client.Net, resp = "tcp", nil
			tries++
		}
	}
	if !short && section == "" {
		fmt.Println(resp)
		return 0, nil
	}
	records := resp.Answer
	if section == "+authority" {
		records = resp.Ns
	}
	for _, r := range records {
		text := r.String()
		if short {
			text = strings.TrimPrefix(text, r.Header().String())
			if start := strings.Index(text, `\# `); start >= 0 {
				// This is the generic format for an unknown type (RFC 3597).
				text = strings.ToUpper(text[start:])
			}
		}
		fmt.Println(text)
	}
	return 0, nil
}
