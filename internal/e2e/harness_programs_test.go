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
)

// programs are what people type beside authd. Tests type the same, and need Go alone: they put this test binary into PATH under these
// names. Each knows as much as the tests use, and refuses the rest. The labs have the real ones.
var programs = map[string]func(args []string) (code int, err error){"curl": curl, "dig": dig}

// TestMain runs the tests, or the program whose name this binary has.
func TestMain(m *testing.M) {
	name := filepath.Base(os.Args[0])
	run, ok := programs[name]
	if !ok {
		os.Exit(m.Run())
	}
	code, err := run(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
	}
	os.Exit(code)
}

// putPrograms puts the programs into a directory.
func putPrograms(t *testing.T, dir string) {
	t.Helper()
	here, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	for name := range programs {
		if err := os.Symlink(here, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
}

// curl ends with the codes of the real one: 22 for a reply that is an error, if -f is given.
func curl(args []string) (code int, err error) {
	var (
		client         = http.Client{Timeout: time.Minute, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
		header         = http.Header{}
		method, to     string
		body           []string
		fails, errBody bool
	)
	for len(args) > 0 {
		option := args[0]
		args = args[1:]
		if !strings.HasPrefix(option, "-") {
			to = option
			continue
		}
		switch option {
		case "--fail":
			fails = true
			continue
		case "--fail-with-body":
			fails, errBody = true, true
			continue
		}
		if strings.Trim(option, "-sSfL") == "" { // quiet, but for errors; fail; follow
			fails = fails || strings.Contains(option, "f")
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
			return 2, fmt.Errorf("the curl of the tests knows no option %s", option)
		}
	}
	if body != nil {
		method = cmp.Or(method, http.MethodPost)
		if header.Get("Content-Type") == "" {
			header.Set("Content-Type", "application/x-www-form-urlencoded")
		}
	}
	r, err := http.NewRequest(method, to, strings.NewReader(strings.Join(body, "&")))
	if err != nil {
		return 3, err
	}
	r.Header = header
	reply, err := client.Do(r)
	if err != nil {
		return 7, err
	}
	defer reply.Body.Close()
	if fails && reply.StatusCode >= http.StatusBadRequest {
		code, err = 22, errors.New(reply.Status)
	}
	if code == 0 || errBody {
		if _, err := io.Copy(os.Stdout, reply.Body); err != nil {
			return 18, err
		}
	}
	return code, err
}

// dig asks as the real one does, and writes messages as miekg/dns does.
func dig(args []string) (code int, err error) {
	var (
		server, port, tries = "", "53", 3
		client              = dns.Client{Timeout: 5 * time.Second}
		short, answer       bool
		q                   = new(dns.Msg)
		name, kind          = ".", dns.TypeA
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
		case option == "+noall": // always with +answer
		case option == "+answer":
			answer = true
		case option == "+tcp":
			client.Net = "tcp"
		case option == "+tries" && number > 0:
			tries = number
		case option == "+time" && number > 0:
			client.Timeout = time.Duration(number) * time.Second
		case strings.ContainsAny(option[:1], "+-"):
			return 1, fmt.Errorf("the dig of the tests knows no option %s", option)
		case dns.StringToType[option] != 0:
			kind = dns.StringToType[option]
		case strings.HasPrefix(option, "TYPE"):
			n, err := strconv.ParseUint(option[len("TYPE"):], 10, 16)
			if err != nil {
				return 1, err
			}
			kind = uint16(n)
		default:
			name = dns.Fqdn(option)
		}
	}
	q.SetQuestion(name, kind).SetEdns0(dns.DefaultMsgSize, false)
	reply := (*dns.Msg)(nil)
	for ; reply == nil; tries-- {
		if tries == 0 {
			return 9, err
		}
		if reply, _, err = client.Exchange(q, net.JoinHostPort(server, port)); err == nil && reply.Truncated && client.Net == "" {
			client.Net, reply = "tcp", nil
			tries++
		}
	}
	if !short && !answer {
		fmt.Println(reply)
		return 0, nil
	}
	for _, r := range reply.Answer {
		text := r.String()
		if short {
			text = strings.TrimPrefix(text, r.Header().String())
			if at := strings.Index(text, `\# `); at >= 0 { // a type without a name
				text = strings.ToUpper(text[at:])
			}
		}
		fmt.Println(text)
	}
	return 0, nil
}
