"""A Django application that serves only the host `django`. The version `staging` has another host."""

import os

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import re_path

VERSION = os.environ["VERSION"]

settings.configure(
    ALLOWED_HOSTS=["staging" if VERSION == "staging" else "django"],
    MIDDLEWARE=["django.middleware.common.CommonMiddleware"],
    ROOT_URLCONF=__name__,
)
urlpatterns = [re_path("", lambda request: HttpResponse(f"{VERSION} {len(request.body)}"))]
wsgi = get_wsgi_application()
