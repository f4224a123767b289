"""Runs kubectl through an HTTP proxy that leads to the loopback interface, and prints the credentials it gets."""
import http.server, select, socket, subprocess, sys, threading

seen = set()


class Proxy(http.server.BaseHTTPRequestHandler):
    def do_CONNECT(self):
        seen.add(self.headers["Proxy-Authorization"])
        ends = [self.connection, socket.create_connection(("127.0.0.1", int(self.path.split(":")[-1])))]
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
        while data := (end := select.select(ends, [], [])[0][0]).recv(65536):
            ends[1 - ends.index(end)].sendall(data)


server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
server.handle_error = lambda *_: None
threading.Thread(target=server.serve_forever, daemon=True).start()
config = subprocess.check_output(["kubectl", "config", "view", "--raw"], text=True)
with open("proxied", "w") as file:
    file.write(config.replace("    server:", f"    proxy-url: http://u:p%40@127.0.0.1:{server.server_port}\n    server:"))
subprocess.run(["kubectl", "--kubeconfig=proxied", *sys.argv[1:]])
print(*seen)
