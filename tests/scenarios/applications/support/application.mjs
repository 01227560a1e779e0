// A single-page application with a deep link.
import { h, render } from 'preact';
import { LocationProvider, Route, Router } from 'preact-iso';

const Home = () => h('a', { href: '/orders/7' }, 'order');
const Order = ({ id }) => h('h1', null, `Order ${id}`);
const routes = [h(Route, { path: '/', component: Home }), h(Route, { path: '/orders/:id', component: Order })];
render(h(LocationProvider, null, h(Router, null, ...routes)), document.body);
