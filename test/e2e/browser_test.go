package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"colloid.net/test/cluster"
)

// screenshots names a directory for pictures of each page that the tests visit, in both themes and at two widths.
var screenshots = os.Getenv("COLLOID_E2E_SCREENSHOTS")

// Sizes of the viewport in pixels.
const (
	browserWidth, browserHeight = 1360, 860
	phoneWidth, phoneHeight     = 390, 844
)

// pageHelpers runs in each frame. replies collects the bodies of all JSON replies.
const pageHelpers = `
	window.problems = window === top ? [] : top.problems;
	window.replies = [];
	const parseJSON = Response.prototype.json;
	Response.prototype.json = async function() {
		const reply = await parseJSON.call(this);
		replies.push(JSON.stringify(reply));
		return reply;
	};
	window.$ = selector => document.querySelector(selector);
	addEventListener('error', e => problems.push(e.error?.stack ?? e.message));
	addEventListener('unhandledrejection', e => problems.push(String(e.reason)));
	addEventListener('securitypolicyviolation', e => problems.push(e.violatedDirective));`

// browser is a tab of headless Chromium that shows the console.
type browser struct {
	t        *testing.T
	ctx      context.Context
	pictures int
}

func startBrowser(t *testing.T, extra ...chromedp.ExecAllocatorOption) *browser {
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("needs the Debian package chromium")
	}

	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.DisableGPU,
		chromedp.Flag("no-sandbox", os.Geteuid() == 0), chromedp.Flag("disable-component-update", true),
		chromedp.Flag("force-prefers-reduced-motion", true), chromedp.WSURLReadTimeout(2*time.Minute))
	ctx, stop := chromedp.NewExecAllocator(context.Background(), append(options, extra...)...)
	t.Cleanup(stop)
	ctx, closeTab := chromedp.NewContext(ctx)
	t.Cleanup(closeTab)
	b := &browser{t: t, ctx: ctx}
	b.do(chromedp.EmulateViewport(browserWidth, browserHeight))
	if _, err := chromedp.Call(ctx, cdppage.AddScriptToEvaluateOnNewDocument,
		cdppage.AddScriptToEvaluateOnNewDocumentParams{Source: pageHelpers}); err != nil {
		t.Fatal(err)
	}

	return b
}

func (b *browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	if err := chromedp.Do(b.ctx, steps...); err != nil {
		b.t.Fatal(err)
	}
}

// until evaluates a JavaScript expression until it is truthy. It fails the test if the page has reported an error.
func (b *browser) until(format string, arguments ...any) {
	b.t.Helper()
	expression := fmt.Sprintf(format, arguments...)
	err := cluster.WaitFor(b.ctx, 2*time.Minute, expression, func(ctx context.Context) error {
		ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool]("!!(window.problems?.length || ("+expression+"))"))
		if !ok {
			return fmt.Errorf("not true (%v)", err)
		}
		return nil
	})
	if problems, _ := chromedp.Run(b.ctx, chromedp.Evaluate[[]string]("problems")); err != nil || len(problems) > 0 {
		text, _ := chromedp.Run(b.ctx, chromedp.Evaluate[string](
			"document.body.innerText + ($('iframe')?.contentDocument.querySelector('.xterm-rows').innerText ?? '')"))
		b.t.Fatalf("%v; errors %q on the page:\n%s", err, problems, text)
	}
}

// shows waits until an element contains each of the texts.
func (b *browser) shows(selector string, texts ...string) {
	b.t.Helper()
	for _, text := range texts {
		b.until(`$(%q).innerText.replace(/\s+/g, ' ').includes(%q)`, selector, text)
	}
}

// visit opens a page, waits for the texts, and checks that no data became markup or was misread.
func (b *browser) visit(path string, texts ...string) {
	b.t.Helper()
	b.until(`location.hash = %q, $('main').dataset.page === location.hash && !$('[aria-busy]')`, "#/"+path)
	b.shows("main", texts...)
	b.until(`!$('main img') && !/undefined|NaN|\[object/.test($('main').innerText)`)
	b.capture(path)
}

func (b *browser) click(selector string) {
	b.t.Helper()
	b.until(`$(%q).click(), true`, selector+":not(:disabled)")
}

// typeLine types into the terminal, which must have the focus. KeyEvent would type each character twice there.
func (b *browser) typeLine(text string) {
	b.t.Helper()
	if _, err := chromedp.Call(b.ctx, input.InsertText, input.InsertTextParams{Text: text}); err != nil {
		b.t.Fatal(err)
	}
	b.until(`$('iframe').contentDocument.activeElement.dispatchEvent(new KeyboardEvent('keydown', {keyCode: 13})),
		$('iframe').contentDocument.activeElement.dispatchEvent(new KeyboardEvent('keyup', {keyCode: 13})), true`)
}

// command runs the best match in the command palette.
func (b *browser) command(text string) {
	b.t.Helper()
	b.until(`!$('dialog')`)
	b.do(chromedp.KeyEvent("k", chromedp.KeyModifiers(kb.ModifierCtrl)))
	b.until(`$('.palette input').select(), true`)
	b.do(chromedp.KeyEvent(text))
	// Unlike a keyboard, KeyEvent types the character of a cancelled key, which would submit the next dialog.
	b.until(`$('.palette input').dispatchEvent(new KeyboardEvent('keydown', {key: 'Enter'})), true`)
}

// submit types into the open dialog and submits it at a moment when the view is not stale.
func (b *browser) submit(input string) {
	b.t.Helper()
	b.until(`$('dialog form')`)
	b.do(chromedp.KeyEvent(input))
	b.until(`$('dialog [type=submit]').click(), $('dialog [type=submit]').ariaBusy === 'true'`)
}

// confirm is like submit, and waits for the action to succeed.
func (b *browser) confirm(input string) {
	b.t.Helper()
	b.submit(input)
	b.until(`!$('dialog')`)
}

func (b *browser) capture(name string) {
	b.t.Helper()
	if b.pictures++; screenshots == "" {
		return
	}

	b.until(`document.querySelectorAll('.toast').forEach(toast => toast.remove()), true`)
	name = fmt.Sprintf("%02d-%s", b.pictures, strings.ReplaceAll(name, "/", "-"))
	b.do(chromedp.EmulateViewport(phoneWidth, phoneHeight))
	b.saveThemes(name + "-phone")
	b.do(chromedp.EmulateViewport(browserWidth, browserHeight))
	b.saveThemes(name)
}

// illustrate saves the visible part of the page as a picture of the documentation, if `make pictures` has asked for that.
func (b *browser) illustrate(name string) {
	b.t.Helper()
	if pictures == "" {
		return
	}

	b.until(`document.querySelectorAll('.toast').forEach(toast => toast.remove()), document.documentElement.dataset.theme = 'dark'`)
	picture, err := chromedp.Run(b.ctx, chromedp.CaptureScreenshot())
	if err == nil {
		err = os.WriteFile(filepath.Join(pictures, name), picture, 0o644)
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *browser) saveThemes(name string) {
	b.t.Helper()
	for _, theme := range []string{"dark", "light"} {
		b.until(`document.documentElement.dataset.theme = %q`, theme)
		picture, err := chromedp.Run(b.ctx, chromedp.FullScreenshot(100))
		if err == nil {
			err = os.WriteFile(filepath.Join(screenshots, name+"-"+theme+".png"), picture, 0o644)
		}
		if err != nil {
			b.t.Fatal(err)
		}
	}
}
