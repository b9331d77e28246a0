"""A Django application whose workers share sessions, a rate limit and a cache. It needs Django, limits and gunicorn."""

import os
import sys

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST
from limits import parse, storage, strategies

import cleatkv.limits  # noqa: F401

servers = os.environ.get("NATS_URL", "127.0.0.1:4222")

CACHES = {"default": {"BACKEND": "cleatkv.django.Cache", "LOCATION": servers}}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"

settings.configure(
    CACHES=CACHES,
    SESSION_ENGINE=SESSION_ENGINE,
    SESSION_COOKIE_AGE=30 * 60,
    SESSION_SAVE_EVERY_REQUEST=True,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SECRET_KEY=os.environ["SESSION_SECRET"],
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
)

limiter = strategies.FixedWindowRateLimiter(storage.storage_from_string(f"cleat://{servers}"))


def text(line: str, status: int = 200) -> HttpResponse:
    return HttpResponse(f"{line}\n", content_type="text/plain", status=status)


def login(request: HttpRequest, user: str) -> HttpResponse:
    """A real application checks a password and a CSRF token first."""
    request.session.cycle_key()
    request.session["user"] = user
    return text("logged in")


def logout(request: HttpRequest) -> HttpResponse:
    request.session.flush()
    return text("logged out")


def home(request: HttpRequest) -> HttpResponse:
    return text(f"hello, {request.session.get('user', 'stranger')}")


def report(request: HttpRequest) -> HttpResponse:
    if not limiter.hit(parse("3/minute"), "report", request.META["REMOTE_ADDR"]):
        return text("too many requests", 429)
    if cache.get("report:daily"):
        return text("cached report")
    cache.set("report:daily", {"orders": 42}, timeout=5 * 60)
    return text("new report")


urlpatterns = [
    path("login/<user>", require_POST(login)),
    path("logout", require_POST(logout)),
    path("", home),
    path("report", report),
]
application = get_wsgi_application()

if __name__ == "__main__":
    options = ["--bind", f"127.0.0.1:{os.environ.get('PORT', '8000')}", "--workers", os.environ.get("WORKERS", "2")]
    options += ["--threads", "4", "--preload", "--no-control-socket", "--chdir", os.path.dirname(__file__)]
    os.execv(sys.executable, [sys.executable, "-m", "gunicorn", *options, "main:application"])
