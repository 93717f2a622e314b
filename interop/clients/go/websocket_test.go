package client

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

func dial(t *testing.T, path string, header http.Header) *websocket.Conn {
	t.Helper()
	// A small buffer cuts messages into several frames.
	dialer := websocket.Dialer{WriteBufferSize: 200}
	socket, _, err := dialer.Dial("ws://"+os.Getenv("ENDPOINT")+path, header)
	if err != nil {
		t.Fatal(err)
	}
	socket.SetReadDeadline(time.Now().Add(30 * time.Second))
	t.Cleanup(func() { socket.Close() })
	return socket
}

func say(t *testing.T, socket *websocket.Conn, format string, texts ...string) {
	t.Helper()
	var encoded []any
	for _, text := range texts {
		encoded = append(encoded, base64.StdEncoding.EncodeToString([]byte(text)))
	}
	if err := socket.WriteMessage(websocket.TextMessage, fmt.Appendf(nil, format, encoded...)); err != nil {
		t.Fatal(err)
	}
}

func hear(t *testing.T, socket *websocket.Conn, part string) {
	t.Helper()
	kind, message, err := socket.ReadMessage()
	if err != nil || kind != websocket.TextMessage || !strings.Contains(string(message), part) || !strings.HasSuffix(string(message), "}") {
		t.Fatalf("wanted a document with %.80s, got %.200s: %v", part, message, err)
	}
}

func TestWebSocketWatchesAndRenews(t *testing.T) {
	client, ctx := start(t)
	watch := dial(t, "/v3/watch", nil)
	pongs := 0
	watch.SetPongHandler(func(string) error { pongs++; return nil })
	watch.WriteMessage(websocket.PingMessage, []byte("ping"))
	for _, key := range []string{"socket/a", "socket/" + strings.Repeat("b", 1000)} {
		say(t, watch, `{"create_request":{"key":"%s"}}`, key)
		hear(t, watch, `"created":true`)
		value := strings.Repeat(key[7:8], 100_000)
		if _, err := client.Put(ctx, key, value); err != nil {
			t.Fatal(err)
		}
		hear(t, watch, base64.StdEncoding.EncodeToString([]byte(value)))
	}
	if pongs != 1 {
		t.Fatalf("%d pongs", pongs)
	}
	lease, err := client.Grant(ctx, 60)
	if err != nil {
		t.Fatal(err)
	}
	renewals := dial(t, "/v3/lease/keepalive", nil)
	for range 2 {
		say(t, renewals, fmt.Sprintf(`{"ID":"%d"}`, lease.ID))
		hear(t, renewals, `"TTL":"60"`)
	}
}

func TestWebSocketCarriesSingleCalls(t *testing.T) {
	value := strings.Repeat("v", 900_000)
	put := dial(t, "/v3/kv/put", nil)
	say(t, put, `{"key":"%s","value":"%s"}`, "socket/long", value)
	hear(t, put, `"revision"`)
	if _, _, err := put.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseNormalClosure) {
		t.Fatal(err)
	}
	get := dial(t, "/v3beta/kv/range", nil)
	say(t, get, `{"key":"%s"}`, "socket/long")
	hear(t, get, base64.StdEncoding.EncodeToString([]byte(value)))
	broken := dial(t, "/v3/kv/put", nil)
	say(t, broken, `{"key":`)
	hear(t, broken, `"code":3`)
}

func TestWebSocketTakesTheTokenOfABrowser(t *testing.T) {
	client, ctx := start(t)
	client.UserAdd(ctx, "root", "secret")
	client.RoleAdd(ctx, "root")
	client.UserGrantRole(ctx, "root", "root")
	if _, err := client.AuthEnable(ctx); err != nil {
		t.Fatal(err)
	}
	login, err := client.Authenticate(ctx, "root", "secret")
	if err != nil {
		t.Fatal(err)
	}
	cookie, own := "a=b; token="+login.Token, "http://"+os.Getenv("ENDPOINT")
	for answer, headers := range map[string][]http.Header{
		`"revision"`:         {{"Sec-WebSocket-Protocol": {"Bearer, " + login.Token}}, {"Cookie": {cookie}, "Origin": {own}}},
		"user name is empty": {nil, {"Cookie": {cookie}, "Origin": {"http://other.test"}}},
	} {
		for _, header := range headers {
			socket := dial(t, "/v3/kv/range", header)
			say(t, socket, `{"key":"%s"}`, "a")
			hear(t, socket, answer)
		}
	}
	disable := dial(t, "/v3/auth/disable", http.Header{"Authorization": {login.Token}})
	say(t, disable, `{}`)
	hear(t, disable, `"header"`)
	client.UserDelete(ctx, "root")
	client.RoleDelete(ctx, "root")
}
